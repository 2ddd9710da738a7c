"""Limits on connections to the Kafka listeners and the gRPC servers."""

from typing import Final

from aquifer_core.bounds.bound import Bound

LOGINS_IN_PROGRESS: Final = Bound(
    "Connections of a listener that have not logged in",
    1_024,
    "connections",
    "Complete TLS and SASL right after connecting.",
)
REQUESTS_BEFORE_LOGIN: Final = Bound(
    "Requests before login", 16, "requests", "Authenticate after ApiVersions."
)
SCRAM_MESSAGE: Final = Bound("Size of a SCRAM message", 4_096, "bytes", "Use a shorter user name.")
SCRAM_LOGIN_NAME: Final = Bound(
    "User name in a SCRAM login", 1_024, "characters", "Use a shorter user name."
)
"""The name is measured after Unicode normalization, which can turn one character into 18."""
KEY_SET_BYTES: Final = Bound(
    "Size of an identity provider's key set", 1 << 20, "bytes", "Publish only the current keys."
)
SIGNING_KEYS: Final = Bound(
    "Keys in an identity provider's key set", 1_000, "keys", "Publish only the current keys."
)
KEY_SET_READ: Final = Bound(
    "Time to read an identity provider's key set", 5, "seconds", "Serve it from a nearer place."
)
REQUEST_STALL: Final = Bound(
    "Stall of a request while others wait for memory",
    3,
    "seconds",
    "Send smaller requests, or raise queued.max.request.bytes.",
)
"""The time in which a sixteenth of the request must arrive."""

GRPC_HANDSHAKE: Final = Bound(
    "Handshake of a gRPC connection", 10, "seconds", "Start TLS or HTTP/2 right after connecting."
)
GRPC_IDLE: Final = Bound("Time of a gRPC connection without calls", 120, "seconds", "Reconnect.")
GRPC_STREAMS: Final = Bound(
    "Concurrent calls on a gRPC connection", 65_536, "calls", "Open another connection."
)
"""A client may keep a watch open for each partition."""
GRPC_HEADERS: Final = Bound("Headers of a gRPC call", 16_384, "bytes", "Send less metadata.")
