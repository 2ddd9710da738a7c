"""The keys of `server.properties` for TLS, SASL and authorization on the Kafka listeners."""

import re
from typing import Final

from aquifer_core.cluster_metadata.access import SCRAM_HASHES
from aquifer_core.config._numbers import non_negative_int, non_negative_long, positive_int
from aquifer_core.config.definitions import ConfigType, at_least, define, one_of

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
    define(
        "ssl.keystore.location",
        ConfigType.STRING,
        None,
        "PEM, PKCS12 or JKS file with the private key and certificate chain of TLS listeners.",
    ),
    define(
        "aquifer.ssl.key.location",
        ConfigType.STRING,
        None,
        "PEM file with the private key, if `ssl.keystore.location` has only certificates.",
    ),
    define(
        "ssl.key.password",
        ConfigType.STRING,
        None,
        "Password of the private key in a PEM or JKS file.",
        sensitive=True,
    ),
    define(
        "ssl.truststore.location",
        ConfigType.STRING,
        None,
        "PEM, PKCS12 or JKS file with the CA certificates that verify clients and other brokers.",
    ),
    *(
        definition
        for store, name in (("keystore", "key store"), ("truststore", "trust store"))
        for definition in (
            define(
                f"ssl.{store}.type",
                ConfigType.STRING,
                "PEM",
                "`PEM`, `PKCS12` or `JKS`. The broker detects the actual format from the file.",
            ),
            define(
                f"ssl.{store}.password",
                ConfigType.STRING,
                None,
                f"Password of a PKCS12 or JKS {name}.",
                sensitive=True,
            ),
            define(
                f"aquifer.ssl.{store}.password.file",
                ConfigType.STRING,
                None,
                f"File that holds `ssl.{store}.password`. It is reloaded with the {name}.",
            ),
        )
    ),
    define(
        "ssl.enabled.protocols",
        ConfigType.LIST,
        ("TLSv1.2", "TLSv1.3"),
        "TLS versions to accept: `TLSv1.2`, `TLSv1.3` or both.",
    ),
    define(
        "ssl.client.auth",
        ConfigType.STRING,
        "none",
        "Whether clients must present a certificate: `none`, `requested` or `required`. On a SASL_SSL listener it needs the listener's prefix.",
        validator=one_of("none", "requested", "required"),
    ),
    define(
        "ssl.principal.mapping.rules",
        ConfigType.STRING,
        "DEFAULT",
        "Rules that turn a certificate's subject into a user name: `RULE:pattern/replacement/[LU]` or `DEFAULT`, separated by commas.",
    ),
    define(
        "sasl.enabled.mechanisms",
        ConfigType.LIST,
        (),
        "Mechanisms of SASL listeners: any of `SCRAM-SHA-256`, `SCRAM-SHA-512`, `PLAIN` and `OAUTHBEARER`.",
    ),
    define(
        "aquifer.sasl.users.file",
        ConfigType.STRING,
        None,
        "File of `name=password` lines, valid for every enabled mechanism and reloaded every 5 s.",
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
        "Time allowed for the TLS handshake, and again for SASL.",
    ),
    non_negative_int(
        "connection.failed.authentication.delay.ms",
        100,
        "Delay of the response to a failed SASL authentication.",
    ),
    non_negative_long(
        MAX_REAUTH,
        0,
        "Maximum lifetime of a SASL session (KIP-368); with 0, only a token's expiry ends it. The prefix `listener.name.<listener>.<mechanism>.` limits one mechanism.",
    ),
)
"""Each of these keys also takes the prefix `listener.name.<listener>.`."""

SECURITY_DEFINITIONS: Final = (
    *LISTENER_DEFINITIONS,
    *OAUTH_DEFINITIONS,
    define(
        "sasl.jaas.config",
        ConfigType.STRING,
        None,
        "JAAS line with PLAIN's users, the inter-broker login or an identity provider's trust store. It needs the prefix `listener.name.<listener>.<mechanism>.`.",
        sensitive=True,
    ),
    define(
        "security.inter.broker.protocol",
        ConfigType.STRING,
        None,
        "Protocol of the inter-broker listener. It selects that listener if `inter.broker.listener.name` is unset.",
        validator=lambda value: one_of(*PROTOCOLS)(value.upper()),
    ),
    define(
        "sasl.mechanism.inter.broker.protocol",
        ConfigType.STRING,
        None,
        "SASL mechanism between brokers. Defaults to the first enabled one other than OAUTHBEARER.",
    ),
    define(
        "aquifer.sasl.inter.broker.user",
        ConfigType.STRING,
        None,
        "The user in `aquifer.sasl.users.file` as which this broker logs in to other brokers.",
    ),
    define(
        "authorizer.class.name",
        ConfigType.STRING,
        "",
        f"`{AUTHORIZER}` enforces ACLs. If empty, every client may do everything.",
        validator=lambda value: (
            None if value in _AUTHORIZERS else f"the only authorizer is {AUTHORIZER}"
        ),
    ),
    define(
        "super.users",
        ConfigType.STRING,
        "",
        "Principals that need no ACLs, separated by semicolons. Include the brokers.",
    ),
    define(
        "allow.everyone.if.no.acl.found",
        ConfigType.BOOLEAN,
        False,
        "Whether a resource without any ACL is open to all.",
    ),
    define(
        "principal.builder.class",
        ConfigType.STRING,
        _PRINCIPAL_BUILDER,
        "Only Kafka's default is supported.",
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
