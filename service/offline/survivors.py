"""Chooses which of several data directories of one cluster should be recovered. The chosen
directory contains every entry that any of the directories proves to be committed.

It is not enough to compare the ends of the logs as in a Raft election (last term, then last index).
A log can end with a higher term than another log, and still lack a committed entry that the other
log contains (Raft paper, section 5.4.2). So this module first excludes directories that lack a
committed entry. An entry counts as committed if the files in any of the directories prove this. The
module then compares the ends of the remaining logs. The directory with the highest known commit
index is never excluded, so at least one directory remains.
"""

from collections.abc import Sequence

from service.offline.directory import DataUnusable, Inspection


def check_comparable(inspections: Sequence[Inspection]) -> None:
    """Check that the directories are undamaged and belong to different nodes of one cluster.

    :raises DataUnusable: when a directory does not meet these conditions; the error message names
        the directory.
    """
    for one in inspections:
        if one.damages:
            raise DataUnusable(
                f"{one.path} is damaged ({one.damages[0]}); to list all damage, run: kvorum data"
                f" inspect {one.path}"
            )
        if one.identity is None or one.cluster is None:
            raise DataUnusable(
                f"{one.path} does not belong to a cluster, so there is nothing to recover"
            )
    first = inspections[0]
    for number, one in enumerate(inspections):
        if _cluster(one) != _cluster(first):
            raise DataUnusable(
                f"{one.path} belongs to cluster {_cluster(one)}, but {first.path} belongs to"
                f" cluster {_cluster(first)}"
            )
        for other in inspections[:number]:
            if one.identity == other.identity:
                raise DataUnusable(
                    f"{other.path} and {one.path} both belong to node {_name(one)}, id"
                    f" {one.identity and one.identity.incarnation}"
                )


def best(inspections: Sequence[Inspection]) -> Inspection:
    """Return the directory to recover. If several directories are equally good, return the first of
    them.
    """
    possible = [one for one in inspections if not lacks(one, inspections)]
    return max(possible, key=lambda one: (*reversed(one.end), -inspections.index(one)))


def lacks(one: Inspection, others: Sequence[Inspection]) -> list[str]:
    """Describe the committed log entries that the data directory ``one`` is missing.

    An entry counts as committed if one of the directories in ``others`` proves this.
    """
    return [
        f"{_name(other)} proves that entry {index} of term {term} is committed, but {_name(one)}"
        " does not have it"
        for other in others
        for index, term in (other.known_commit,)
        if not one.holds(index, term)
    ]


def _name(one: Inspection) -> str:
    return one.identity.name if one.identity is not None else str(one.path)


def _cluster(one: Inspection) -> str:
    return one.cluster.cluster_id if one.cluster is not None else "none"
