"""The limits of the HTTP transport: sizes, counts and times, each with its default.

Some limits depend on the settings of the node, and :meth:`HttpLimits.for_config` computes them. The
defaults in this module fit the default settings.
"""

from dataclasses import dataclass, replace
from typing import Self

from raft.config import RaftConfig

KIB = 1024
MIB = 1024 * KIB

ENTRY_BYTES = 64
"""An upper bound for the bytes that an entry needs in a message in addition to its data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneLimits:
    """The limits of one connection to a peer.

    :param queue_messages_max: the largest number of queued messages. When the queue is full,
        messages are dropped.
    :param queue_bytes_max: the largest total size of the queued messages. An empty queue accepts a
        message of any size.
    :param drop_oldest: whether a full queue drops its oldest message to make room for a new one. If
        False, it drops the new message.
    :param batch_bytes_max: messages are combined into one request up to this size.
    :param window_requests_max: the largest number of requests without a response.
    :param request_seconds: if the peer sends no response for this time while requests are
        unanswered, the connection is closed.
    :param redial_seconds_min: the pause after the first failed attempt to connect. The pause
        doubles with each further failure.
    :param redial_seconds_max: the longest pause between two attempts.
    """

    queue_messages_max: int
    queue_bytes_max: int
    drop_oldest: bool
    request_seconds: float
    batch_bytes_max: int = 256 * KIB
    window_requests_max: int = 32
    redial_seconds_min: float = 0.02
    redial_seconds_max: float = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpLimits:
    """The limits of the transport of a node.

    :param body_bytes_max: the longest body, sent or received. This limit must be larger than the
        largest append, because longer messages are dropped.
    :param head_bytes_max: the largest accepted size of the request line and the headers together.
    :param stranger_bytes_max: the most that a node may send on one connection, including all
        headers, if it is not a member.
    :param connections_max: the largest number of connections from peers to this node. If one more
        peer connects, the connection that has been idle longest is closed. This limit must be well
        below the number of files that the process can open.
    :param receive_seconds: the longest time that a peer may take to send the rest of a request, or
        to read a response.
    :param server_idle_seconds: the server closes a connection without requests after this time. The
        time is longer than ``client_idle_seconds``, so that normally the client closes the
        connection first. If the server closed the connection first, a request that is already on
        its way would be lost.
    :param client_idle_seconds: the client closes a connection that it has not used for this time.
    :param connect_seconds: the longest time for connecting, including resolving the host name.
    :param sweep_seconds: the interval between checks of the deadlines.
    :param snapshot_chunk_bytes: the size of a piece of a snapshot.
    :param snapshot_request_seconds: the longest wait for the response to a piece of a snapshot. The
        response to the last piece comes only when the whole snapshot is durable.
    :param snapshot_attempts_max: the number of attempts without progress after which a snapshot
        transfer fails.
    :param snapshot_idle_seconds: an incomplete snapshot that does not grow is discarded after this
        time.
    :param control: the limits for messages of :data:`raft.core.messages.CONTROL`.
    :param bulk: the limits for all other messages.
    """

    body_bytes_max: int = 66 * MIB
    head_bytes_max: int = 16 * KIB
    stranger_bytes_max: int = 16 * KIB
    connections_max: int = 1_024
    receive_seconds: float = 10.0
    server_idle_seconds: float = 600.0
    client_idle_seconds: float = 60.0
    connect_seconds: float = 1.0
    sweep_seconds: float = 0.25
    snapshot_chunk_bytes: int = MIB
    snapshot_request_seconds: float = 30.0
    snapshot_attempts_max: int = 4
    snapshot_idle_seconds: float = 60.0
    control: LaneLimits = LaneLimits(
        queue_messages_max=256, queue_bytes_max=MIB, drop_oldest=True, request_seconds=1.0
    )
    bulk: LaneLimits = LaneLimits(
        queue_messages_max=4_096, queue_bytes_max=32 * MIB, drop_oldest=False, request_seconds=5.0
    )

    @classmethod
    def for_config(cls, config: RaftConfig) -> Self:
        """Compute the limits from a node's settings.

        * ``body_bytes_max`` is large enough for the largest append and the largest forwarded batch.
        * A control connection counts as dead after two election timeouts without a response. If the
          leader does not respond, the cluster has already replaced it by that time. For bulk
          connections, this time is ten election timeouts, because large messages can take long on a
          slow network.
        * The pauses between connection attempts are between a fifth of a heartbeat interval and two
          heartbeat intervals. So a peer that becomes reachable again receives one of the next two
          heartbeats.
        """
        heartbeat = config.heartbeat_ms / 1000
        timeout = config.election_timeout_ms / 1000
        payload = max(config.append_bytes_max, config.uncommitted_bytes_max)
        base = cls()

        def lane(limits: LaneLimits, request_seconds: float) -> LaneLimits:
            return replace(
                limits,
                request_seconds=request_seconds,
                redial_seconds_min=heartbeat / 5,
                redial_seconds_max=2 * heartbeat,
            )

        return replace(
            base,
            body_bytes_max=payload + ENTRY_BYTES * config.snapshot_threshold_entries + MIB,
            connect_seconds=2 * timeout,
            sweep_seconds=timeout / 2,
            snapshot_chunk_bytes=config.snapshot_chunk_bytes,
            control=lane(base.control, 2 * timeout),
            bulk=lane(
                replace(
                    base.bulk,
                    queue_bytes_max=max(base.bulk.queue_bytes_max, 4 * config.append_bytes_max),
                ),
                10 * timeout,
            ),
        )
