"""gRPC's keepalive, for servers and channels."""

from typing import Final

_TIMEOUTS_PER_PING: Final = 5


def keepalive_options(time_s: float, timeout_s: float) -> list[tuple[str, int]]:
    """Returns the gRPC options that ping a peer from which nothing has arrived for `time_s`.

    A host that has vanished acknowledges no packet, so the kernel ends its connection after
    `timeout_s`. A proxy, or the kernel of a frozen process, acknowledges every packet, so only an
    unanswered ping reveals such a failure. The ping's answer is given five times as long, because
    it queues behind the data of calls, and gRPC's timer runs even while that data moves.
    """
    return [
        ("grpc.keepalive_time_ms", int(time_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(timeout_s * 1000)),
        ("grpc.http2.ping_timeout_ms", int(_TIMEOUTS_PER_PING * timeout_s * 1000)),
        ("grpc.keepalive_permit_without_calls", 1),
    ]
