"""gRPC's keepalive, for servers and channels."""

from typing import Final

_TIMEOUTS_PER_PING: Final = 5


def keepalive_options(time_s: float, timeout_s: float) -> list[tuple[str, int]]:
    """Options that ping a peer from which nothing has arrived for `time_s`.

    A host that has vanished acknowledges no packet, and the kernel gives it up after `timeout_s`. A
    proxy, or the kernel of a frozen process, acknowledges all, so there only the answer to the ping
    tells. That gets more time, because it queues behind the data of calls, and gRPC's timer runs
    although the data moves.
    """
    return [
        ("grpc.keepalive_time_ms", int(time_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(timeout_s * 1000)),
        ("grpc.http2.ping_timeout_ms", int(_TIMEOUTS_PER_PING * timeout_s * 1000)),
        ("grpc.keepalive_permit_without_calls", 1),
    ]
