"""Aquifer-specific broker properties: service endpoints, TLS, remote reads, telemetry."""

from typing import Final

from aquifer_core.config._numbers import non_negative_int
from aquifer_core.config.definitions import ConfigType, at_least, define, not_empty, one_of

SUITE_DEFINITIONS: Final = (
    define(
        "aquifer.metadata.endpoints",
        ConfigType.LIST,
        (),
        "host:port of each metadata service replica. Required.",
        validator=not_empty,
    ),
    define(
        "aquifer.manager.endpoints",
        ConfigType.LIST,
        (),
        "host:port of each manager replica. Required for tiered storage.",
    ),
    define(
        "aquifer.read.replica.of",
        ConfigType.STRING,
        None,
        "Makes this broker a read replica of the cluster with this id. `auto` selects the only cluster that uses `remote.log.metadata.endpoints`.",
    ),
    define(
        "aquifer.read.replica.topics",
        ConfigType.STRING,
        ".*",
        "A read replica serves the topics whose whole name matches this regex.",
    ),
    define(
        "aquifer.broker.log.service.listener",
        ConfigType.STRING,
        "127.0.0.1:0",
        "host:port on which BrokerLogService is served to the manager.",
    ),
    define(
        "aquifer.broker.log.service.advertised",
        ConfigType.STRING,
        None,
        "host:port at which the manager connects to BrokerLogService; defaults to the listener.",
    ),
    define(
        "aquifer.tls.ca.file",
        ConfigType.STRING,
        None,
        "PEM file with the CA certificates of Aquifer's services. Enables TLS to metadata, manager and storage.",
    ),
    define(
        "aquifer.tls.certificate.file",
        ConfigType.STRING,
        None,
        "PEM certificate chain that this broker presents to services. Also enables mutual TLS on BrokerLogService.",
    ),
    define(
        "aquifer.tls.key.file",
        ConfigType.STRING,
        None,
        "PEM private key for `aquifer.tls.certificate.file`.",
    ),
    define(
        "aquifer.tls.server.name",
        ConfigType.STRING,
        None,
        "Name expected in the services' certificates; defaults to the endpoint's host.",
    ),
    define(
        "aquifer.tls.client.auth",
        ConfigType.STRING,
        "required",
        "Whether BrokerLogService requires client certificates; with `none`, callers send tokens.",
        validator=one_of("required", "none"),
    ),
    define(
        "aquifer.token.file",
        ConfigType.STRING,
        None,
        "File with the bearer token that this broker sends to the services.",
    ),
    define(
        "aquifer.auth.identities.file",
        ConfigType.STRING,
        None,
        "File of `NAME ROLE CREDENTIAL` lines. Enables authorization and the audit log on BrokerLogService.",
    ),
    define(
        "aquifer.auth.enforce",
        ConfigType.BOOLEAN,
        True,
        "If false, BrokerLogService audits unauthorized calls but serves them.",
    ),
    define(
        "aquifer.lost.log.dirs",
        ConfigType.LIST,
        (),
        "Ids (from `meta.properties`) of permanently lost log directories. Their partitions resume without the records stored only there.",
    ),
    define(
        "aquifer.remote.fetch.path",
        ConfigType.STRING,
        "direct",
        "`direct` reads remote records from the storage service; `manager` reads them through the manager.",
        validator=one_of("manager", "direct"),
    ),
    non_negative_int(
        "aquifer.remote.fetch.read.ahead.bytes",
        8_388_608,
        "Maximum bytes read ahead per partition for a sequential consumer; 0 disables read-ahead.",
    ),
    non_negative_int(
        "aquifer.remote.fetch.max.loop.delay.ms",
        2,
        "Event loop delay above which remote reads are throttled in favour of local traffic; 0 disables this.",
    ),
    define(
        "aquifer.response.max.bytes",
        ConfigType.LONG,
        536_870_912,
        "Memory for responses in flight. When it is full, fetches return less and other large responses are refused.",
        validator=at_least(1_048_576),
    ),
    define(
        "aquifer.telemetry.endpoint",
        ConfigType.STRING,
        None,
        "OTLP endpoint for traces and metrics. If unset, none are sent.",
    ),
    define(
        "aquifer.log.format",
        ConfigType.STRING,
        "console",
        "Format of log lines: `console` or `json`.",
        validator=one_of("console", "json"),
    ),
    define(
        "aquifer.log.level",
        ConfigType.STRING,
        "info",
        "Minimum log level: `debug`, `info`, `warning` or `error`.",
        validator=one_of("debug", "info", "warning", "error"),
    ),
)
