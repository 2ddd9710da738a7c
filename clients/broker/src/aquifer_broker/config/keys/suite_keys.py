"""Aquifer-specific broker properties: service endpoints, TLS, remote reads, telemetry."""

from typing import Final

from aquifer_core.config.definitions import ConfigType, at_least, define, not_empty, one_of
from aquifer_core.config.kinds import (
    boolean,
    non_negative_int,
    optional_string,
    string,
    string_list,
)

SUITE_DEFINITIONS: Final = (
    string_list(
        "aquifer.metadata.endpoints",
        (),
        "host:port of each metadata service replica. Required.",
        validator=not_empty,
    ),
    string_list(
        "aquifer.manager.endpoints",
        (),
        "host:port of each manager replica. Required for tiered storage.",
    ),
    optional_string(
        "aquifer.read.replica.of",
        (
            "Makes this broker a read replica of the cluster with this id. `auto` selects the "
            "only cluster that uses `remote.log.metadata.endpoints`."
        ),
    ),
    string(
        "aquifer.read.replica.topics",
        ".*",
        "A read replica serves the topics whose whole name matches this regex.",
    ),
    boolean(
        "aquifer.allow.unprotected.copies",
        False,
        (
            "Accepts that the topics of a link or read replica lose the protection of their "
            "source's ACLs. Otherwise only an authorizer with an ACL lets a client read them."
        ),
    ),
    string(
        "aquifer.broker.log.service.listener",
        "127.0.0.1:0",
        "host:port on which BrokerLogService is served to the manager.",
    ),
    optional_string(
        "aquifer.broker.log.service.advertised",
        "host:port at which the manager connects to BrokerLogService; defaults to the listener.",
    ),
    optional_string(
        "aquifer.tls.ca.file",
        "PEM file with the CA certificates of Aquifer's services. Enables TLS to metadata, manager and storage.",
    ),
    optional_string(
        "aquifer.tls.certificate.file",
        "PEM certificate chain that this broker presents to services. Also enables mutual TLS on BrokerLogService.",
    ),
    optional_string("aquifer.tls.key.file", "PEM private key for `aquifer.tls.certificate.file`."),
    optional_string(
        "aquifer.tls.server.name",
        "Name expected in the services' certificates; defaults to the endpoint's host.",
    ),
    string(
        "aquifer.tls.client.auth",
        "required",
        "Whether BrokerLogService requires client certificates; with `none`, callers send tokens.",
        validator=one_of("required", "none"),
    ),
    optional_string(
        "aquifer.token.file", "File with the bearer token that this broker sends to the services."
    ),
    optional_string(
        "aquifer.auth.identities.file",
        "File of `NAME ROLE CREDENTIAL` lines. Enables authorization and the audit log on BrokerLogService.",
    ),
    boolean(
        "aquifer.auth.enforce",
        True,
        "If false, BrokerLogService audits unauthorized calls but serves them.",
    ),
    string(
        "aquifer.remote.fetch.path",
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
    optional_string(
        "aquifer.telemetry.endpoint",
        "OTLP endpoint for traces and metrics. If unset, none are sent.",
    ),
    string(
        "aquifer.log.format",
        "console",
        "Format of log lines: `console` or `json`.",
        validator=one_of("console", "json"),
    ),
    string(
        "aquifer.log.level",
        "info",
        "Minimum log level: `debug`, `info`, `warning` or `error`.",
        validator=one_of("debug", "info", "warning", "error"),
    ),
)
