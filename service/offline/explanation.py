"""The summary that an operator reviews before confirming a recovery."""

import textwrap
from collections.abc import Iterator

from raft.offline import TERM_MAX
from service.offline.recovery import RecoveryPlan
from service.offline.skipped_entries import describe_entry

_COLUMNS = 100
_TITLE_COLUMNS = 11


def describe_plan(plan: RecoveryPlan) -> str:
    """Describe what a recovery will preserve and what it may lose."""
    return "\n".join(
        textwrap.fill(
            text,
            _COLUMNS,
            initial_indent=title.ljust(_TITLE_COLUMNS),
            subsequent_indent=" " * _TITLE_COLUMNS,
            break_long_words=False,
            break_on_hyphens=False,
        )
        for title, text in _lines(plan)
    )


def _lines(plan: RecoveryPlan) -> Iterator[tuple[str, str]]:
    commit_index, _ = plan.inspection.known_commit
    last_index, last_term = plan.inspection.end
    member = plan.member
    yield "node", f"{member.name}, id {member.id}, {member.address}. It will be the only voter."
    qualifier = " except the skipped ones" if plan.left_out else ""
    yield (
        "log",
        (
            f"It ends with entry {last_index} of term {last_term}. All entries are"
            f" preserved{qualifier}."
        ),
    )
    if last_index > commit_index:
        uncertain = f"Entries {commit_index + 1} to {last_index} may not be committed yet"
        yield "", f"{uncertain}; the recovery commits them, even if their outcome was unknown."
    for entry in plan.left_out:
        yield "skipped", describe_entry(entry)
    if plan.old_term > TERM_MAX:
        yield (
            "term",
            (
                f"{plan.old_term} is out of range. The new cluster starts at term"
                f" {plan.recovery_record.term}."
            ),
        )
    if plan.is_complete:
        yield "lost", "No acknowledged writes, because a quorum of the old cluster was compared."
    else:
        yield (
            "lost",
            (
                f"Writes after entry {last_index} that other nodes acknowledged but this node never"
                " received. To check for these, pass the other nodes' directories with --compare."
            ),
        )
        yield "", "Indexes will jump ahead, so that fencing tokens stay above any that were lost."
    if others := ", ".join(f"{learner.name} ({learner.address})" for learner in plan.new.learners):
        yield (
            "others",
            (
                f"{others}: set their data aside before you start them (kvorum data set-aside)."
                " They will rejoin as new members. Never start them with their old data."
            ),
        )
    new_cluster_id = plan.cluster.cluster_id
    yield (
        "cluster",
        (
            f"{plan.recovery_record.from_cluster} is replaced by {new_cluster_id}, starting at"
            f" entry {plan.recovery_record.index}."
        ),
    )
    yield "backup", f"The node's current files will be copied to {plan.backup}"
