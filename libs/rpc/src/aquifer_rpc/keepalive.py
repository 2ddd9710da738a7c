"""gRPC's keepalive, for servers and channels."""

from typing import Final

_TIMEOUTS_PER_PING: Final = 5


def keepalive_options(time_s: float, timeout_s: float) -> list[tuple[str, int]]:
    """Returns the gRPC options that ping a peer from which nothing has arrived for `time_s`.

    There are two timeouts, for two kinds of failure:

    - A host that has vanished acknowledges no packet. The kernel ends the connection after
      `timeout_s`.
    - A proxy, or the kernel of a frozen process, still acknowledges every packet, so only an
      unanswered ping reveals the failure. gRPC waits five times `timeout_s` for the answer,
      because a healthy peer's answer may queue behind the data of calls.
    """
    return [
        ("grpc.keepalive_time_ms", int(time_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(timeout_s * 1000)),
        ("grpc.http2.ping_timeout_ms", int(_TIMEOUTS_PER_PING * timeout_s * 1000)),
        ("grpc.keepalive_permit_without_calls", 1),
    ]
