"""The keys of `server.properties` for TLS, SASL and authorization on the Kafka listeners."""

import re
from typing import Final

from aquifer_core.cluster_metadata.access import SCRAM_HASHES
from aquifer_core.config.definitions import ConfigType, at_least, define, one_of
from aquifer_core.config.kinds import (
    boolean,
    non_negative_int,
    non_negative_long,
    optional_string,
    positive_int,
    string,
    string_list,
)

from aquifer_broker.config.keys.oauth_keys import HANDLER_KEY, OAUTH_DEFINITIONS, OAUTHBEARER
from aquifer_broker.config.listeners import PROTOCOLS

MECHANISMS: Final = (*SCRAM_HASHES, "PLAIN", OAUTHBEARER)
MAX_REAUTH: Final = "connections.max.reauth.ms"
AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
_AUTHORIZERS: Final = ("", AUTHORIZER, "kafka.security.authorizer.AclAuthorizer")
_PRINCIPAL_BUILDER: Final = (
    "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"
)


LISTENER_DEFINITIONS: Final = (
    optional_string(
        "ssl.keystore.location",
        "PEM, PKCS12 or JKS file with the private key and certificate chain of TLS listeners.",
    ),
    optional_string(
        "aquifer.ssl.key.location",
        "PEM file with the private key, if `ssl.keystore.location` has only certificates.",
    ),
    optional_string(
        "ssl.key.password", "Password of the private key in a PEM or JKS file.", sensitive=True
    ),
    optional_string(
        "ssl.truststore.location",
        "PEM, PKCS12 or JKS file with the CA certificates that verify clients and other brokers.",
    ),
    *(
        definition
        for store, name in (("keystore", "key store"), ("truststore", "trust store"))
        for definition in (
            string(
                f"ssl.{store}.type",
                "PEM",
                (
                    "Format of the file: `PEM`, `PKCS12` or `JKS`. Whatever the value, the broker detects "
                    "the format from the file itself."
                ),
            ),
            optional_string(
                f"ssl.{store}.password", f"Password of a PKCS12 or JKS {name}.", sensitive=True
            ),
            optional_string(
                f"aquifer.ssl.{store}.password.file",
                (
                    f"File that holds the value of `ssl.{store}.password`. The file is read again whenever "
                    f"the {name} is reloaded."
                ),
            ),
        )
    ),
    string_list(
        "ssl.enabled.protocols",
        ("TLSv1.2", "TLSv1.3"),
        "TLS versions to accept: `TLSv1.2`, `TLSv1.3` or both.",
    ),
    string(
        "ssl.client.auth",
        "none",
        (
            "Whether clients must present a certificate: `none`, `requested` or `required`. For a "
            "SASL_SSL listener, this key applies only with the prefix "
            "`listener.name.<listener>.`."
        ),
        validator=one_of("none", "requested", "required"),
    ),
    string(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        (
            "Comma-separated rules that turn a certificate's subject into a user name. Each rule "
            "is `RULE:pattern/replacement/[LU]` or `DEFAULT`."
        ),
    ),
    string_list(
        "sasl.enabled.mechanisms",
        (),
        "Mechanisms of SASL listeners: any of `SCRAM-SHA-256`, `SCRAM-SHA-512`, `PLAIN` and `OAUTHBEARER`.",
    ),
    optional_string(
        "aquifer.sasl.users.file",
        (
            "File with one `name=password` line for each SASL user. These users can log in with "
            "every enabled password mechanism. The file is reloaded every 5 s."
        ),
    ),
    define(
        "sasl.server.max.receive.size",
        ConfigType.INT,
        16_384,
        "Maximum request size before a connection has authenticated.",
        validator=at_least(1024),
    ),
    positive_int(
        "aquifer.authentication.timeout.ms",
        15_000,
        (
            "Time that a client has to complete the TLS handshake. The client then has the same "
            "time again for SASL authentication."
        ),
    ),
    non_negative_int(
        "connection.failed.authentication.delay.ms",
        100,
        "How long the broker waits before it responds to a failed SASL authentication.",
    ),
    non_negative_long(
        MAX_REAUTH,
        0,
        (
            "Maximum lifetime of a SASL session, after which the client must authenticate again "
            "(KIP-368). With 0, a session ends only when its OAuth token expires. To limit a "
            "single mechanism, prefix the key with `listener.name.<listener>.<mechanism>.`."
        ),
    ),
)
"""Each of these keys also takes the prefix `listener.name.<listener>.`."""

SECURITY_DEFINITIONS: Final = (
    *LISTENER_DEFINITIONS,
    *OAUTH_DEFINITIONS,
    optional_string(
        "sasl.jaas.config",
        (
            "JAAS configuration. It can define the users of the PLAIN mechanism, the credentials "
            "with which this broker logs in to other brokers, or the trust store for an identity "
            "provider. You must prefix this key with `listener.name.<listener>.<mechanism>.`."
        ),
        sensitive=True,
    ),
    optional_string(
        "security.inter.broker.protocol",
        (
            "Security protocol that brokers use between each other. If "
            "`inter.broker.listener.name` is unset, they use the listener that has this protocol."
        ),
        validator=lambda value: one_of(*PROTOCOLS)(value.upper()),
    ),
    optional_string(
        "sasl.mechanism.inter.broker.protocol",
        (
            "SASL mechanism with which brokers log in to each other. It defaults to the first "
            "enabled mechanism other than OAUTHBEARER."
        ),
    ),
    optional_string(
        "aquifer.sasl.inter.broker.user",
        (
            "User name with which this broker logs in to other brokers. The user must be listed "
            "in `aquifer.sasl.users.file`."
        ),
    ),
    string(
        "authorizer.class.name",
        "",
        (
            f"Set this to `{AUTHORIZER}` to enforce ACLs. If it is empty, every client may do "
            "everything."
        ),
        validator=lambda value: (
            None if value in _AUTHORIZERS else f"the only authorizer is {AUTHORIZER}"
        ),
    ),
    string(
        "super.users",
        "",
        (
            "Principals that need no ACLs, separated by semicolons. Include the brokers' own "
            "principals."
        ),
    ),
    boolean(
        "allow.everyone.if.no.acl.found",
        False,
        "Whether every client may use a resource that has no ACL.",
    ),
    string(
        "principal.builder.class",
        _PRINCIPAL_BUILDER,
        "Class that derives a client's principal. Only Kafka's default class is supported.",
        validator=one_of(_PRINCIPAL_BUILDER),
    ),
)

_LISTENER_KEY: Final = re.compile(
    r"listener\.name\.(?P<listener>[a-z0-9_.-]+?)\.(?:"
    + "|".join(re.escape(definition.name) for definition in LISTENER_DEFINITIONS)
    + rf"|(?:{'|'.join(MECHANISMS).lower()})\.(?:sasl\.jaas\.config|{re.escape(MAX_REAUTH)})"
    + rf"|(?:oauthbearer\.)?(?:{'|'.join(re.escape(definition.name) for definition in OAUTH_DEFINITIONS)})"
    + rf"|oauthbearer\.{re.escape(HANDLER_KEY)})"
)


def listener_of(key: str) -> str | None:
    """The listener that a supported `listener.name.` key configures."""
    match = _LISTENER_KEY.fullmatch(key)
    return match["listener"].upper() if match else None
