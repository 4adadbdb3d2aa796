"""Diagnoses unreachable peers and clock skew.

``docs/operations/troubleshooting.md`` lists these messages and their remedies. A message must stay
the same while its cause persists, because the node logs it again whenever it changes.
"""

import re
import ssl
import time

from kvorum.errors import causes
from raft.core.model import Member, NodeId
from raft.transport.dialer import PeerRejected

CLOCK_SECONDS_MAX = 10.0
"""The maximum clock skew that's tolerated without a warning."""
PEER_ERROR_CHARACTERS_MAX = 300
REPEAT_SECONDS = 60.0
UNKNOWN_HOST = "its host name can't be resolved"
EMPTY_DISK = "it lost its data and is waiting to join with an empty disk"
OTHER_NODE = "a different node is responding at this address"


def explain_error(error: Exception) -> str:
    """Explain to the operator why a request to another member probably failed with ``error``."""
    for cause in causes(error):
        if message := getattr(cause, "verify_message", ""):
            return f"this node rejected its certificate: {message}; check clocks and certificates"
        if isinstance(cause, ssl.SSLError) and (reason := getattr(cause, "reason", "")):
            alert = reason.rpartition("ALERT_")[2].replace("_", " ").lower()
            return f"TLS handshake failed: {alert}; check certificates and the peer_tls setting"
    if isinstance(error, PeerRejected):
        return str(error)
    if isinstance(error, ConnectionRefusedError):
        return "connection refused; check that the node is running and has disk space"
    if isinstance(error, ConnectionError):
        return "connection closed by peer; check clocks and certificates"
    return "no response; check the host, firewall, network, and MTU"


def quote_peer_error(text: str) -> str:
    """Quote another member's error message in a form that is safe for logs and HTTP headers."""
    return "peer reported: " + printable(text[:PEER_ERROR_CHARACTERS_MAX])


def printable(text: str) -> str:
    """Truncate untrusted text and replace all but printable ASCII, for logs and HTTP headers."""
    return re.sub(r"[^ -~]", "?", text[:2_000])


class LogThrottle:
    """A rate limiter that allows each distinct log message once a minute."""

    def __init__(self) -> None:
        self._logged_at: dict[str, float] = {}

    def is_new(self, text: str) -> bool:
        """Record a message, and return whether it should be logged.

        Messages that differ only in a millisecond value count as duplicates.
        """
        now = time.monotonic()
        key = re.sub(r"\d+ ms", "", text)
        self._logged_at = {
            message: logged_at
            for message, logged_at in self._logged_at.items()
            if now - logged_at < REPEAT_SECONDS
        }
        is_new = key not in self._logged_at
        self._logged_at.setdefault(key, now)
        return is_new


class Clocks:
    """Each member's clock skew relative to this node."""

    def __init__(self) -> None:
        self._ahead_seconds: dict[NodeId, float] = {}
        self._clock_at_boot: dict[NodeId, float] = {}  # each member's clock at this machine's boot

    def record(self, node: NodeId, reported: float, *, sent: float, received: float) -> None:
        """Record a member's clock reading. All arguments but ``node`` are Unix times in seconds.

        The member read its clock between ``sent`` and ``received``. Only the distance from that
        interval counts as skew, so a slow network or paused process can't trigger a warning.
        """
        ahead_seconds = reported - min(max(reported, sent), received)
        self._clock_at_boot[node] = received + ahead_seconds - _uptime_seconds()
        if abs(ahead_seconds) <= CLOCK_SECONDS_MAX:
            self._ahead_seconds.pop(node, None)
        # Ignore small drifts, since every change to the warning's text is logged again.
        elif abs(ahead_seconds - self._ahead_seconds.get(node, 0.0)) > CLOCK_SECONDS_MAX:
            self._ahead_seconds[node] = ahead_seconds

    def agrees(self, node: NodeId, now: float) -> bool:
        """Return whether a member's clock is known to agree with the Unix time ``now``.

        The member's time is extrapolated from its last reading with a monotonic clock, so a jump in
        the local clock is detected immediately.
        """
        estimate = self.estimate(node)
        return estimate is not None and abs(estimate - now) <= CLOCK_SECONDS_MAX

    def estimate(self, node: NodeId) -> float | None:
        """Return a member's current Unix time in seconds, or None if it has never responded."""
        at_boot = self._clock_at_boot.get(node)
        return None if at_boot is None else at_boot + _uptime_seconds()

    def warning(self, member: Member) -> str:
        """Return a warning about a member's clock skew, or "" if there is none."""
        ahead_seconds = self._ahead_seconds.get(member.id)
        if ahead_seconds is None:
            return ""
        direction = "ahead of" if ahead_seconds > 0 else "behind"
        return (
            f"clock skew: {member.name} is {abs(ahead_seconds):,.0f} seconds {direction} this node"
        )


def _uptime_seconds() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)
