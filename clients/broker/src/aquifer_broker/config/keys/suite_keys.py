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
            "Makes this broker a read replica of the cluster that has this id. Instead of an id "
            "you can give `auto`, if only one cluster uses the metadata service at "
            "`remote.log.metadata.endpoints`."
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
            "Applies to a topic of a link or a read replica if ACLs protect that topic in the "
            "source cluster. If true, clients can read the topic like any other topic. If false, "
            "the topic is readable only if this broker has an authorizer. The client must then "
            "be a super user, or be allowed by an ACL."
        ),
    ),
    string(
        "aquifer.broker.log.service.listener",
        "127.0.0.1:0",
        (
            "host:port on which the broker serves BrokerLogService, the gRPC API through which "
            "managers read its logs."
        ),
    ),
    optional_string(
        "aquifer.broker.log.service.advertised",
        (
            "host:port at which managers reach this broker's gRPC API (BrokerLogService). It "
            "defaults to `aquifer.broker.log.service.listener`."
        ),
    ),
    optional_string(
        "aquifer.tls.ca.file",
        (
            "PEM file with the CA certificates of Aquifer's services. Setting it makes the broker "
            "use TLS for its connections to the metadata, manager and storage services."
        ),
    ),
    optional_string(
        "aquifer.tls.certificate.file",
        (
            "PEM certificate chain that this broker presents to Aquifer's services. Setting it "
            "also turns on mutual TLS for the broker's own gRPC API (BrokerLogService)."
        ),
    ),
    optional_string("aquifer.tls.key.file", "PEM private key for `aquifer.tls.certificate.file`."),
    optional_string(
        "aquifer.tls.server.name",
        "Name expected in the services' certificates; defaults to the endpoint's host.",
    ),
    string(
        "aquifer.tls.client.auth",
        "required",
        (
            "Whether the broker's gRPC API (BrokerLogService) requires client certificates. With "
            "`none`, callers authenticate with tokens instead."
        ),
        validator=one_of("required", "none"),
    ),
    optional_string(
        "aquifer.token.file", "File with the bearer token that this broker sends to the services."
    ),
    optional_string(
        "aquifer.auth.identities.file",
        (
            "File that lists the permitted callers of the broker's gRPC API (BrokerLogService), "
            "one per line as `NAME ROLE CREDENTIAL`. Setting it turns on authorization and the "
            "audit log for that API."
        ),
    ),
    boolean(
        "aquifer.auth.enforce",
        True,
        (
            "If false, the broker's gRPC API (BrokerLogService) serves unauthorized calls anyway, "
            "and records them in the audit log."
        ),
    ),
    string(
        "aquifer.remote.fetch.path",
        "direct",
        (
            "With `direct`, the broker reads remote records from the storage service. With "
            "`manager`, it reads them through the manager."
        ),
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
        (
            "If the broker's event loop lags by more than this, the broker throttles remote reads "
            "so that they do not slow down other requests. With 0, it never does."
        ),
    ),
    define(
        "aquifer.response.max.bytes",
        ConfigType.LONG,
        536_870_912,
        (
            "Memory for responses that have not been sent yet. When it is used up, fetches return "
            "fewer records, and other requests with large responses are refused."
        ),
        validator=at_least(1_048_576),
    ),
    optional_string(
        "aquifer.telemetry.endpoint",
        (
            "URL of the OTLP collector to which the broker sends traces and metrics. If unset, "
            "they are sent only if OpenTelemetry's standard `OTEL_*` variables ask for that."
        ),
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
