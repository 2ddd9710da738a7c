"""Settings shared by every process that speaks gRPC.

A process has one settings class derived from `ServiceSettings` with its own prefix; variables are named
`<PREFIX><FIELD>` and `<PREFIX><GROUP>__<FIELD>`, for example `AQUIFER_STORAGE_GRPC__LISTEN`.
"""

from enum import StrEnum
from pathlib import Path
from typing import ClassVar

from pydantic import BaseModel, ConfigDict, Field, PositiveFloat, PositiveInt
from pydantic_settings import BaseSettings, SettingsConfigDict

from aquifer_rpc.process.environment import NESTED_DELIMITER, load_settings

__all__ = [
    "AuthSettings",
    "Group",
    "GrpcClientSettings",
    "GrpcServerSettings",
    "LogFormat",
    "LogLevel",
    "LogSettings",
    "ServiceSettings",
    "TelemetrySettings",
    "TlsClientSettings",
    "TlsServerSettings",
    "load_settings",
]

MEBIBYTE = 1024 * 1024


class Group(BaseModel):
    """Base of nested settings groups: frozen, with unknown fields rejected."""

    model_config = ConfigDict(
        frozen=True, extra="forbid", use_attribute_docstrings=True, hide_input_in_errors=True
    )


class TlsServerSettings(Group):
    """TLS of a server; with `client_ca_file` clients must present a certificate (mTLS)."""

    certificate_file: Path
    """PEM certificate chain of the server."""
    key_file: Path
    """PEM private key of the server."""
    client_ca_file: Path | None = None
    """PEM CAs that client certificates must chain to; unset: no client certificate is requested."""
    reload_interval_s: PositiveFloat = 5.0
    """Interval between checks for changed TLS files."""


class TlsClientSettings(Group):
    """TLS of a client."""

    ca_file: Path | None = None
    """PEM CA certificates to trust; unset: gRPC's built-in roots."""
    certificate_file: Path | None = None
    """PEM certificate chain of the client for mTLS."""
    key_file: Path | None = None
    """PEM private key of the client for mTLS."""
    server_name: str | None = None
    """Name to expect in the server's certificate when it is not the host of the address."""
    reload_interval_s: PositiveFloat = 5.0
    """Minimum interval between checks for changed TLS files; calls trigger the check."""


class AuthSettings(Group):
    """Authentication and authorization of callers."""

    identities_file: Path
    """Lines of `NAME ROLE CREDENTIAL`. Enables authorization and the audit log; requires TLS."""
    enforce: bool = True
    """False audits calls that would be refused, but serves them. Beyond loopback, that needs
    `AQUIFER_PRIVATE_NETWORK=true`.
    """
    reload_interval_s: PositiveFloat = 5.0
    """Interval between reads of the identities file."""


class GrpcServerSettings(Group):
    """gRPC server settings."""

    listen: str = "127.0.0.1:0"
    """Address as host:port; port 0 takes a free one, and so does a default whose port is taken."""
    tls: TlsServerSettings | None = None
    """Unset: plaintext."""
    auth: AuthSettings | None = None
    """Unset: every caller may call every RPC, so an address beyond loopback needs `AQUIFER_PRIVATE_NETWORK=true`."""
    plaintext_listen: str | None = None
    """A second address, without TLS, for use while clients move to TLS. Not allowed once authorization is enforced."""
    max_message_bytes: PositiveInt = 4 * MEBIBYTE
    """Largest message received or sent."""
    stream_window_bytes: PositiveInt = 4 * MEBIBYTE
    """Flow control window per stream; a larger one only helps on high-latency links."""
    max_rpc_s: PositiveFloat = 60.0
    """Default deadline of RPCs that arrive without one; watch streams are exempt."""
    deadline_reserve_s: float = Field(default=0.05, ge=0)
    """Time reserved from the caller's deadline (at most 5 %) to report what the server was waiting for."""
    min_remaining_s: float = Field(default=0.002, ge=0)
    """RPCs with less time remaining are rejected before they start."""
    keepalive_time_s: PositiveFloat = 3.0
    """Idle time before a keepalive ping."""
    keepalive_timeout_s: PositiveFloat = 6.0
    """The connection is closed if the peer's host acknowledges nothing for this long, or a ping has
    no answer for five times as long.
    """
    min_ping_interval_s: PositiveFloat = 5.0
    """Clients that ping more often are disconnected."""
    max_connection_s: PositiveFloat | None = None
    """Maximum connection age (±10 %), after which clients reconnect and present their certificates
    again; unset: no limit.
    """
    max_connections: PositiveInt = 10_000
    """Maximum connections per address and process, and at most half of the limit of open files; the
    excess is closed.
    """
    max_concurrent_rpcs: PositiveInt | None = None
    """Maximum concurrent RPCs; the excess fails with RESOURCE_EXHAUSTED. Unset: no limit."""
    replica_max_rpcs: PositiveInt = 32
    """Maximum concurrent RPCs of all read replicas; the excess waits."""
    replica_max_bytes_per_second: PositiveInt = 256 * MEBIBYTE
    """Rate at which streams, and so records, are sent to all read replicas."""
    reuse_port: bool = False
    """Lets several processes listen on one port."""
    reflection: bool = True
    """Enables gRPC reflection, for tools such as grpcurl."""
    probe_interval_s: PositiveFloat = 1.0
    """Interval between readiness probes of dependencies."""
    probe_deadline_s: PositiveFloat = 5.0
    """How long a dependency may leave readiness probes unanswered before it counts as down."""
    drain_delay_s: float = Field(default=0.0, ge=0)
    """Time between NOT_SERVING and refusing new RPCs, for load balancers to notice."""
    drain_grace_s: float = Field(default=10.0, ge=0)
    """RPCs still running this long after draining began are cancelled."""


class GrpcClientSettings(Group):
    """gRPC client settings."""

    tls: TlsClientSettings | None = None
    """Unset: plaintext."""
    token_file: Path | None = None
    """File with the bearer token to send; requires TLS, and is reloaded like the TLS files."""
    max_message_bytes: PositiveInt = 4 * MEBIBYTE
    """Largest message received or sent."""
    stream_window_bytes: PositiveInt = 4 * MEBIBYTE
    """Flow control window per stream; a larger one only helps on high-latency links."""
    deadline_s: PositiveFloat = 30.0
    """Default deadline of a call, including retries."""
    keepalive_time_s: PositiveFloat = 20.0
    """Idle time before a keepalive ping; at least the server's `min_ping_interval_s`."""
    keepalive_timeout_s: PositiveFloat = 10.0
    """The connection is closed if the peer's host acknowledges nothing for this long, or a ping has
    no answer for five times as long.
    """
    connect_timeout_s: PositiveFloat = 2.0
    """Time to connect or to answer a probe, after which a replica is avoided."""
    reconnect_backoff_min_s: PositiveFloat = 0.1
    """Initial reconnect backoff."""
    reconnect_backoff_max_s: PositiveFloat = 1.0
    """Maximum reconnect backoff; bounds how long a recovered service goes unnoticed."""
    max_attempts: PositiveInt = 5
    """Maximum attempts per call; 1 disables retries."""
    retry_backoff_min_s: PositiveFloat = 0.05
    """Initial retry backoff; doubles, with jitter."""
    retry_backoff_max_s: PositiveFloat = 2.0
    """Maximum retry backoff, unless the server requests a longer delay."""
    down_s: PositiveFloat = 5.0
    """How long a failed replica is avoided at least; a probe must then succeed."""
    round_robin: bool = True
    """Treats each address of a DNS name as an endpoint; false uses only the first address that connects."""
    dns_refresh_s: PositiveFloat = 5.0
    """Interval between lookups of a DNS name; at most one second while an endpoint is unavailable."""
    private_connection: bool = False
    """Uses a dedicated connection instead of sharing one with other channels to the same address."""


class TelemetrySettings(Group):
    """Traces and metrics over OTLP."""

    otlp_endpoint: str | None = None
    """OTLP/gRPC collector as http://host:port, or https://host:port for TLS; unset: the `OTEL_*` variables decide."""
    sample_ratio: float = Field(default=1.0, ge=0, le=1)
    """Fraction of root traces to sample; other traces follow their parent. Periodic work is traced only if it fails."""
    metrics_interval_s: PositiveFloat = 15.0
    """How often metrics are sent."""
    max_queue_spans: PositiveInt = 4096
    """Maximum queued spans; the excess is dropped."""
    export_timeout_s: PositiveFloat = 5.0
    """Timeout of an export, including the final one on shutdown."""
    instance_id: str | None = None
    """`service.instance.id`; unset: host name and process id."""


class LogFormat(StrEnum):
    """Log output format."""

    CONSOLE = "console"
    JSON = "json"


class LogLevel(StrEnum):
    """Minimum log level."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


class LogSettings(Group):
    """Logging to standard error."""

    format: LogFormat = LogFormat.CONSOLE
    """Human-readable text, or one JSON object per line."""
    level: LogLevel = LogLevel.INFO
    """Minimum log level. Libraries never log below `info`, because they would print credentials."""


class ServiceSettings(BaseSettings):
    """Base settings of all services; the loader supplies the environment prefix."""

    model_config = SettingsConfigDict(
        frozen=True,
        extra="forbid",
        env_nested_delimiter=NESTED_DELIMITER,
        # A variable overrides only its own field; the group keeps the service's other defaults.
        nested_model_default_partial_update=True,
        use_attribute_docstrings=True,
        hide_input_in_errors=True,
    )

    well_known_address: ClassVar[str | None] = None
    """Where the service's program listens unless `GRPC__LISTEN` is set or the port is taken. A
    server within another program takes a free port.
    """

    zone: str = Field(default="", max_length=255)
    """The availability zone, as in `broker.rack`. Callers prefer working replicas of their own zone."""
    grpc: GrpcServerSettings = GrpcServerSettings()
    """gRPC server settings."""
    # With a default instance every field would count as set, and override its OTEL_* variable.
    telemetry: TelemetrySettings = Field(default_factory=TelemetrySettings)
    """Traces and metrics."""
    log: LogSettings = LogSettings()
    """Logging."""
