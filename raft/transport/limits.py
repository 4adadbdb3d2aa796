"""Size limits and timeouts for the HTTP transport.

The defaults match the default Raft settings. Use :meth:`HttpLimits.for_config` to derive limits for
other settings.
"""

from dataclasses import dataclass, replace
from typing import Self

from raft.config import RaftConfig

KIB = 1024
MIB = 1024 * KIB

ENTRY_BYTES = 64
"""An upper bound on the encoding overhead per entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneLimits:
    """Limits for one lane (an outbound connection and its send queue).

    :param queue_messages_max: maximum number of queued messages.
    :param queue_bytes_max: maximum total size of queued messages. An empty queue accepts a message
        of any size.
    :param drop_oldest: whether a full queue drops its oldest message instead of the new one.
    :param batch_bytes_max: maximum size of the messages batched into one request.
    :param window_requests_max: maximum number of in-flight requests.
    :param request_seconds: how long to wait for the next response before closing the connection.
    :param redial_seconds_min: initial reconnect backoff, which doubles after each failure.
    :param redial_seconds_max: maximum reconnect backoff.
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
    """Limits for a node's HTTP server and transport.

    :param body_bytes_max: maximum body size in either direction. It must exceed the largest append,
        because oversized messages are dropped.
    :param head_bytes_max: maximum combined size of the request line and headers.
    :param non_member_bytes_max: maximum bytes that a non-member may send per connection, including
        headers.
    :param connections_max: maximum number of inbound connections, beyond which the longest-idle one
        is evicted. Keep this well below the file descriptor limit.
    :param receive_seconds: how long a peer has to finish sending a request or reading a response.
    :param server_idle_seconds: idle timeout for inbound connections. It's longer than
        ``client_idle_seconds`` so that the client closes first, since a server-side close could
        race with a new request.
    :param client_idle_seconds: idle timeout for outbound connections.
    :param connect_seconds: connect timeout, including DNS resolution.
    :param sweep_seconds: how often timeouts are checked.
    :param snapshot_chunk_bytes: snapshot chunk size.
    :param snapshot_request_seconds: timeout for each chunk. For the last chunk, this includes
        making the whole snapshot durable.
    :param snapshot_attempts_max: how many attempts without progress fail a snapshot transfer.
    :param snapshot_idle_seconds: how long to retain a partial snapshot after its transfer stalls.
    :param control: limits for the messages in :data:`raft.core.messages.CONTROL`.
    :param bulk: limits for all other messages.
    """

    body_bytes_max: int = 66 * MIB
    head_bytes_max: int = 16 * KIB
    non_member_bytes_max: int = 16 * KIB
    connections_max: int = 1_024
    receive_seconds: float = 10.0
    server_idle_seconds: float = 600.0
    client_idle_seconds: float = 60.0
    connect_seconds: float = 2.0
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
        """Derive the limits from a node's Raft settings.

        * ``body_bytes_max`` fits the largest append and the largest forwarded batch.
        * Control connections time out after two election timeouts, by which point an unresponsive
          leader has been replaced. Bulk connections get ten, to allow for large messages on slow
          networks.
        * Connecting gets four, because it takes up to three round trips with TLS.
        * Reconnect backoff ranges from 0.2 to 2 heartbeat intervals, so a recovered peer receives
          one of the next two heartbeats.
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
            connect_seconds=4 * timeout,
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
