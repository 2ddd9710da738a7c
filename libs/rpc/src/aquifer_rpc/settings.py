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
    """PEM file with the CA certificates against which client certificates are verified. If unset,
    the server does not ask clients for a certificate.
    """
    reload_interval_s: PositiveFloat = 5.0
    """Interval between checks for changed TLS files."""


class TlsClientSettings(Group):
    """TLS of a client."""

    ca_file: Path | None = None
    """PEM file with the CA certificates to trust. If unset, gRPC's built-in root certificates are trusted."""
    certificate_file: Path | None = None
    """PEM certificate chain of the client for mTLS."""
    key_file: Path | None = None
    """PEM private key of the client for mTLS."""
    server_name: str | None = None
    """Name to expect in the server's certificate. Set it if that name differs from the host in the
    server's address.
    """
    reload_interval_s: PositiveFloat = 5.0
    """Minimum interval between checks for changed TLS files. The files are checked only when the
    client makes a call.
    """


class AuthSettings(Group):
    """Authentication and authorization of callers."""

    identities_file: Path
    """File that lists the permitted callers, one per line as `NAME ROLE CREDENTIAL`. Setting it
    turns on authorization and the audit log, and requires TLS.
    """
    enforce: bool = True
    """If false, unauthorized calls are served anyway, and are recorded in the audit log. The server
    accepts the value `false` only if it listens on a loopback address, or if
    `AQUIFER_PRIVATE_NETWORK=true` is set.
    """
    reload_interval_s: PositiveFloat = 5.0
    """Interval between reads of the identities file."""


class GrpcServerSettings(Group):
    """gRPC server settings."""

    listen: str = "127.0.0.1:0"
    """The `host:port` on which the server listens. Port 0 selects a free port. If this is unset and
    the default port is in use, the server also selects a free port.
    """
    tls: TlsServerSettings | None = None
    """Unset: plaintext."""
    auth: AuthSettings | None = None
    """Unset: every caller may call every RPC, so an address beyond loopback needs `AQUIFER_PRIVATE_NETWORK=true`."""
    plaintext_listen: str | None = None
    """A second address on which the server listens without TLS, for use while clients are being
    moved to TLS. It is not allowed once authorization is enforced.
    """
    max_message_bytes: PositiveInt = 4 * MEBIBYTE
    """Largest message received or sent."""
    stream_window_bytes: PositiveInt = 4 * MEBIBYTE
    """Size of each gRPC stream's flow control window. A larger window helps only on networks with
    high latency.
    """
    max_rpc_s: PositiveFloat = 60.0
    """Deadline for RPCs that arrive without one. It does not apply to the long-lived streams that
    watch for changes.
    """
    deadline_reserve_s: float = Field(default=0.05, ge=0)
    """The server gives up on an RPC this long before the caller's deadline. That leaves time to
    tell the caller what the server was waiting for. The server reserves at most 5 % of the time
    that the caller allows.
    """
    min_remaining_s: float = Field(default=0.002, ge=0)
    """An RPC is rejected without being started if less than this time remains until its deadline."""
    keepalive_time_s: PositiveFloat = 3.0
    """How long a connection may be idle before the server sends a keepalive ping."""
    keepalive_timeout_s: PositiveFloat = 6.0
    """A connection is closed if the client's host acknowledges no TCP data for this long. It is
    also closed if a keepalive ping stays unanswered for five times this long.
    """
    min_ping_interval_s: PositiveFloat = 5.0
    """A client that sends keepalive pings at shorter intervals than this is disconnected."""
    max_connection_s: PositiveFloat | None = None
    """Age at which the server closes a connection, give or take 10 %. The client then reconnects
    and presents its certificate again. If unset, connections have no age limit.
    """
    max_connections: PositiveInt = 10_000
    """Maximum number of connections that one process accepts on each address on which it listens.
    The total is also capped at half of the process's open file limit. Further connections are
    closed.
    """
    max_concurrent_rpcs: PositiveInt | None = None
    """Maximum number of concurrent RPCs. Further RPCs fail with RESOURCE_EXHAUSTED. If unset, the
    number is not limited.
    """
    replica_max_rpcs: PositiveInt = 32
    """Maximum number of RPCs that the server handles at once for all read replicas together.
    Further RPCs from read replicas wait.
    """
    replica_max_bytes_per_second: PositiveInt = 256 * MEBIBYTE
    """Limit on the bytes per second that the server streams to all read replicas together. Records
    are sent in streams, so this limits how fast read replicas can read.
    """
    reuse_port: bool = False
    """Lets several processes listen on one port."""
    reflection: bool = True
    """Enables gRPC reflection, for tools such as grpcurl."""
    probe_interval_s: PositiveFloat = 1.0
    """Interval at which the server probes its dependencies, such as the store or the database, to
    decide whether it is ready.
    """
    probe_deadline_s: PositiveFloat = 5.0
    """How long a dependency may leave readiness probes unanswered before it counts as down."""
    drain_delay_s: float = Field(default=0.0, ge=0)
    """How long a server that is shutting down keeps accepting new RPCs after its health check has
    changed to NOT_SERVING. This gives load balancers time to notice.
    """
    drain_grace_s: float = Field(default=10.0, ge=0)
    """How long RPCs that are in progress may continue during a shutdown before they are cancelled."""


class GrpcClientSettings(Group):
    """gRPC client settings."""

    tls: TlsClientSettings | None = None
    """Unset: plaintext."""
    token_file: Path | None = None
    """File with the bearer token that the client sends. Sending a token requires TLS. Like the TLS
    files, this file is reloaded when it changes.
    """
    max_message_bytes: PositiveInt = 4 * MEBIBYTE
    """Largest message received or sent."""
    stream_window_bytes: PositiveInt = 4 * MEBIBYTE
    """Size of each gRPC stream's flow control window. A larger window helps only on networks with
    high latency.
    """
    deadline_s: PositiveFloat = 30.0
    """Default deadline of a call, including retries."""
    keepalive_time_s: PositiveFloat = 20.0
    """How long a connection may be idle before the client sends a keepalive ping. It must be at
    least the server's `MIN_PING_INTERVAL_S`.
    """
    keepalive_timeout_s: PositiveFloat = 10.0
    """A connection is closed if the server's host acknowledges no TCP data for this long. It is
    also closed if a keepalive ping stays unanswered for five times this long.
    """
    connect_timeout_s: PositiveFloat = 2.0
    """Time in which a replica of the called service must accept a connection or answer a health
    probe. The client avoids a replica that takes longer.
    """
    reconnect_backoff_min_s: PositiveFloat = 0.1
    """Initial delay before the client tries to reconnect."""
    reconnect_backoff_max_s: PositiveFloat = 1.0
    """Maximum delay between attempts to reconnect. It limits how long the client takes to notice
    that a service is back.
    """
    max_attempts: PositiveInt = 5
    """Maximum attempts per call; 1 disables retries."""
    retry_backoff_min_s: PositiveFloat = 0.05
    """Delay before the first retry of a call. The delay doubles with each retry, and varies at random."""
    retry_backoff_max_s: PositiveFloat = 2.0
    """Maximum delay before a retry, unless the server asks for a longer one."""
    down_s: PositiveFloat = 5.0
    """Minimum time for which the client avoids a service replica that has failed. After that, the
    replica is used again once it passes a health probe.
    """
    round_robin: bool = True
    """If true, the client spreads its calls over all addresses to which a DNS name resolves. If
    false, it uses only the first address that accepts a connection.
    """
    dns_refresh_s: PositiveFloat = 5.0
    """Interval between DNS lookups of the service's name. While an endpoint is unavailable, the
    interval is at most one second.
    """
    private_connection: bool = False
    """If true, this client opens a connection of its own. If false, the gRPC clients in one process
    share a connection when they call the same address.
    """


class TelemetrySettings(Group):
    """Traces and metrics over OTLP."""

    otlp_endpoint: str | None = None
    """URL of the OTLP/gRPC collector: `http://host:port`, or `https://host:port` for TLS. If unset,
    OpenTelemetry's standard `OTEL_*` variables apply.
    """
    sample_ratio: float = Field(default=1.0, ge=0, le=1)
    """Fraction of traces that are sampled. It applies to the traces that start in this process. If
    a caller started the trace, the process follows the caller's sampling decision. Periodic
    background work is traced only if it fails.
    """
    metrics_interval_s: PositiveFloat = 15.0
    """How often metrics are sent."""
    max_queue_spans: PositiveInt = 4096
    """Maximum number of spans that wait to be exported. Further spans are dropped."""
    export_timeout_s: PositiveFloat = 5.0
    """Timeout for sending traces or metrics to the collector, including the last export at shutdown."""
    instance_id: str | None = None
    """Value of the OpenTelemetry attribute `service.instance.id`. It defaults to the host name and
    process id.
    """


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
    """`console` writes human-readable text, and `json` writes one JSON object per line."""
    level: LogLevel = LogLevel.INFO
    """Minimum log level. Third-party libraries never log below `info`, because their debug output
    would contain credentials.
    """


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
    """The availability zone of this process. Use the same zone names as in the brokers'
    `broker.rack`. A process that calls this service prefers a healthy service replica in the
    caller's own zone.
    """
    grpc: GrpcServerSettings = GrpcServerSettings()
    """gRPC server settings."""
    # With a default instance every field would count as set, and override its OTEL_* variable.
    telemetry: TelemetrySettings = Field(default_factory=TelemetrySettings)
    """Traces and metrics."""
    log: LogSettings = LogSettings()
    """Logging."""
