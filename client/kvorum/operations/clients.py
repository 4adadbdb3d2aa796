"""Asks who runs what: the applications that use some keys, with their revisions."""

from dataclasses import dataclass
from typing import Any

from kvorum.connection import Request
from kvorum.errors import ClientError
from kvorum.operations.base import Base
from kvorum.paths import key_bytes


@dataclass(frozen=True, slots=True)
class Instance:
    """A running application: all processes that report the same name and group. The text fields
    come from these processes, so treat them as untrusted input.

    :ivar state: the worst state among the processes: ``lost``, ``rejected``, ``behind`` or
        ``current``. A client that only waits for changes has the state ``fetched``. Its name is its
        address and the accessor of its token.
    :ivar index: the revision that the worst process uses; 0 if there is none, or if it is hidden.
    :ivar reason: the key and the rule of a rejection, or why the health check fails.
    :ivar source: from where the worst process has its settings: ``cluster``, ``history`` or
        ``copy``.
    :ivar unknown: keys that a process has no use for.
    :ivar note: a sentence that says what the processes do, if their states differ; otherwise empty.
    :ivar healthy: False if a process is lost, or if its health check fails.
    :ivar group: the name of its group; empty if it is hidden.
    :ivar crash: how a lost process has ended, if it could still report this.
    :ivar opted_out: whether rollouts neither choose nor count the instance.
    :ivar rollout: the id of the rollout whose candidate a process runs; empty for none.
    """

    name: str
    state: str
    index: int
    reason: str
    processes: int
    source: str
    unknown: list[str]
    note: str
    healthy: bool = True
    group: str = ""
    crash: str = ""
    opted_out: bool = False
    rollout: str = ""


@dataclass(frozen=True, slots=True)
class Instances:
    """The result of :meth:`Client.clients`.

    :ivar index: the last change of the keys.
    :ivar summary: a sentence such as "38 of 40 use revision 812; 2 are behind".
    :ivar unreachable: the names of the nodes whose clients are missing.
    :ivar clients: the worst state comes first.
    """

    index: int
    summary: str
    unreachable: list[str]
    clients: list[Instance]


class Clients(Base):
    """The method of :class:`kvorum.Client` that lists applications."""

    def clients(self, prefix: str = "") -> Instances:
        """List the instances that use any key with a prefix. This also works without a leader.

        :raises PermissionDenied: unless the token may read every key with the prefix.
        """
        request = Request("GET", "/v1/clients", {"prefix": key_bytes(prefix)})
        response = self._node.send(request)
        if response.status_code == 404:
            problem = f"{self.url} does not list its clients; that needs kvorum 1.1 or newer"
            raise ClientError(problem, status=404)
        if response.status_code != 200:
            raise self._node.refused(request, response)
        found = self._node.json(response, dict)
        try:
            clients = list(map(_instance, found["Clients"]))
            return Instances(found["Index"], found["Summary"], found["Unreachable"], clients)
        except (KeyError, TypeError) as error:
            raise ClientError("the node sent a list of clients that can't be read") from error


def _instance(row: Any) -> Instance:
    names = "Name", "State", "Index", "Reason", "Processes", "Source", "Unknown", "Note", "Healthy"
    newer = {"Group": "", "Crash": "", "OptedOut": False}  # release 1.1 lacks these
    return Instance(*((newer | row)[name] for name in (*names, *newer, "Rollout")))
