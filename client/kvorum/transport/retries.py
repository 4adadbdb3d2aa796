"""Judges the failed attempts of a request: whether to go on, and which error to raise."""

from collections.abc import Sequence

from kvorum.errors import UNKNOWN, ClientError, TlsFailed, Unreachable
from kvorum.transport.network_errors import is_timeout


def may_pass(error: ClientError, is_first: bool, in_doubt: bool) -> bool:
    """Whether it is worth waiting and asking the same node again.

    :param is_first: whether this was the first attempt at this node.
    :param in_doubt: whether an earlier attempt to write may have taken effect. The client then
        waits even for an unreachable node, to learn the outcome.
    """
    if isinstance(error, TlsFailed):
        return False
    if in_doubt or isinstance(error, Unreachable):
        return in_doubt
    if error.status == 500:  # Consul's API also reports invalid input with this status
        return "leader" in str(error)
    if error.status == 502 and error.problem:  # not from a proxy: a new member does not answer
        return False
    # An idle connection can break once. If a new one breaks too, the node refuses this client.
    return error.status != 0 or is_first or is_timeout(error)


def summary(failures: Sequence[ClientError], doubt: ClientError | None) -> ClientError:
    """Merge the messages of failed attempts into one error. It is based on ``doubt`` (the error of
    a write that may have taken effect), or else on the failure with the highest HTTP status.
    """
    error = doubt or max(
        failures, key=lambda failure: (failure.status, not isinstance(failure, Unreachable))
    )
    text = "; ".join(dict.fromkeys(map(str, [error, *failures])))
    if isinstance(error, Unreachable):
        text += " (is a node running there? set the address with --http-addr or KVORUM_HTTP_ADDR)"
    if doubt is not None and UNKNOWN not in text:
        text += "; the outcome of the write is unknown"
    error.args = (text,)
    return error
