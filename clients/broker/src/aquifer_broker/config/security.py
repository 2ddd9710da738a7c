"""Validates the security settings of the Kafka listeners. A setting that cannot be honoured is an error.

`properties` are the texts in the file, and `values` the parsed settings with their defaults.
`protocols` maps each listener's name to its security protocol.
"""

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from aquifer_core.config.definitions import refusal
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.config.jaas import parse_jaas
from aquifer_broker.config.keys.oauth_keys import OAUTHBEARER
from aquifer_broker.config.keys.security_keys import (
    LISTENER_DEFINITIONS,
    MAX_REAUTH,
    MECHANISMS,
    listener_of,
)
from aquifer_broker.config.oauth import OAuthSettings, parse_oauth
from aquifer_broker.config.principals import PrincipalMapper
from aquifer_broker.config.settings import fields_from

_UNSUPPORTED: Final = re.compile(
    r"authorizer\.|principal\.builder|delegation\.token\.(secret|master)\.key|security\.providers"
    r"|\.policy\.class\.name|\.connections\.max\.reauth\.ms|^aquifer\.(auth|tls)\."
)
# A store's password is unused on an unknown listener, and `ssl.protocol` only names a Java provider's algorithm.
_HARMLESS: Final = re.compile(
    r"(^|\.)(ssl\.(keystore|truststore)\.password|ssl\.protocol|sasl\.mechanism\.controller\.protocol)$"
)
_SWITCHES: Final = ("authorizer.class.name", MAX_REAUTH, "ssl.client.auth")
_REAUTH_DEFINITION: Final = next(
    definition for definition in LISTENER_DEFINITIONS if definition.name == MAX_REAUTH
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSecurity:
    """The settings of one listener.

    Attributes:
        values: The broker's values with the listener's overrides.
        jaas: The options of each enabled SASL mechanism; empty on other listeners.
        oauth: Set if OAUTHBEARER is enabled.
        reauth_ms_by_mechanism: Overrides of `max_reauth_ms`.
    """

    name: str
    protocol: str
    values: Mapping[str, Any] = field(repr=False)
    jaas: Mapping[str, Mapping[str, str]] = field(repr=False)
    mapper: PrincipalMapper = field(compare=False)
    client_auth: Annotated[str, "ssl.client.auth"]
    users_file: Annotated[str | None, "aquifer.sasl.users.file"]
    inter_broker_user: Annotated[str | None, "aquifer.sasl.inter.broker.user"]
    max_login_bytes: Annotated[int, "sasl.server.max.receive.size"]
    login_timeout_ms: Annotated[int, "aquifer.authentication.timeout.ms"]
    failed_login_delay_ms: Annotated[int, "connection.failed.authentication.delay.ms"]
    max_reauth_ms: Annotated[int, "connections.max.reauth.ms"]
    oauth: OAuthSettings | None = None
    reauth_ms_by_mechanism: Mapping[str, int] = field(default_factory=dict)

    @property
    def has_tls(self) -> bool:
        """Whether connections are encrypted."""
        return self.protocol.endswith("SSL")

    @property
    def authenticates(self) -> bool:
        """Whether every client must prove an identity."""
        return bool(self.jaas) or (self.has_tls and self.client_auth == "required")


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityConfig:
    """The security settings of a broker.

    Attributes:
        enabled: There is an authorizer or a SASL listener.
        inter_broker: The listener whose settings apply between brokers.
        client_auth: The broker-wide `ssl.client.auth`, which SASL listeners ignore.
        opens_extra_port: Brokers connect to a copy of that listener on a free port.
        mechanism: The SASL mechanism used towards other brokers, if any.
    """

    listeners: Mapping[str, ListenerSecurity]
    enabled: bool
    authorizes: bool
    super_users: frozenset[str]
    inter_broker: ListenerSecurity
    client_auth: str
    opens_extra_port: bool
    mechanism: str | None

    @property
    def other_protocol_listeners(self) -> frozenset[str]:
        """Listeners that other brokers may still, or already, use while the inter-broker protocol changes."""
        own = self.inter_broker.protocol
        return frozenset(
            name for name, listener in self.listeners.items() if listener.protocol != own
        )


def parse_security(
    properties: Mapping[str, str],
    values: Mapping[str, Any],
    protocols: Mapping[str, str],
    unknown_keys: Iterable[str],
) -> SecurityConfig:
    """Resolves each listener's security settings, and chooses the inter-broker listener.

    The inter-broker listener is the one named by `inter.broker.listener.name`. If that is unset, it
    is the first listener with the protocol `security.inter.broker.protocol`, or the first of all.

    Raises:
        InvalidConfigurationError: Names the key and the remedy, and never a secret.
    """
    _check_supported(properties, values, protocols, set(unknown_keys))
    listeners = {
        name: _listener(name, protocol, properties, values) for name, protocol in protocols.items()
    }
    authorizes = bool(values["authorizer.class.name"])
    enabled = authorizes or any(listener.jaas for listener in listeners.values())
    key = "inter.broker.listener.name"
    if values[key] and values[key].upper() not in listeners:
        raise refusal(key, values[key], f"must be one of {', '.join(listeners)}")
    candidates = [listeners[values[key].upper()]] if values[key] else list(listeners.values())
    if protocol := values["security.inter.broker.protocol"]:
        candidates = [listener for listener in candidates if listener.protocol == protocol.upper()]
        if not candidates:
            raise refusal(
                "security.inter.broker.protocol",
                protocol,
                f"set {key} to a listener with that protocol",
            )
    return SecurityConfig(
        listeners=listeners,
        enabled=enabled,
        authorizes=authorizes,
        super_users=_super_users(values["super.users"]) if authorizes else frozenset(),
        inter_broker=candidates[0],
        client_auth=values["ssl.client.auth"],
        # Brokers get a port of their own only without security and without a chosen listener.
        opens_extra_port=not (enabled or values[key] or protocol),
        mechanism=_inter_broker_mechanism(candidates[0]),
    )


def invalid_setting(key: str, remedy: str) -> InvalidConfigurationError:
    """The error for a setting whose value must not be shown."""
    return InvalidConfigurationError(f"{key} is not valid: {remedy}", metadata={"key": key})


def _check_supported(
    properties: Mapping[str, str],
    values: Mapping[str, Any],
    protocols: Mapping[str, str],
    unknown: set[str],
) -> None:
    """Refuses security settings that the broker would ignore, such as misspelt or unsupported ones.

    `unknown` has the keys that the broker does not know. TLS and SASL keys matter only if some
    listener uses that layer.
    """
    # The layers are "ssl" and "sasl".
    layers_in_use = {
        part.lower() for protocol in protocols.values() for part in protocol.split("_")
    }
    layers_in_use.discard("plaintext")
    controller_names = values["controller.listener.names"]
    controller_prefixes = tuple(f"listener.name.{name.lower()}." for name in controller_names)
    for key, value in properties.items():
        lowered = key.lower()
        # Empty values, the settings of Kafka's controller listeners and a few others do no harm.
        if not value or lowered.startswith(controller_prefixes) or _HARMLESS.search(key):
            continue
        is_for_missing_listener = listener_of(key) not in (None, *protocols)
        if layers_in_use and is_for_missing_listener:
            raise invalid_setting(key, f"the listeners are {', '.join(protocols).lower()}")
        lacks_mechanism = re.fullmatch(r"(listener\.name\.[^.]+\.)?sasl\.jaas\.config", key)
        if "sasl" in layers_in_use and lacks_mechanism:
            raise invalid_setting(
                key, "rename it to listener.name.<listener>.<mechanism>.sasl.jaas.config"
            )
        if key not in unknown:
            continue
        # `_SWITCHES` are the keys that turn a protection on, which a typo would leave off.
        if close_matches := difflib.get_close_matches(lowered, _SWITCHES, cutoff=0.9):
            raise invalid_setting(key, f"rename it to {close_matches[0]}")
        # A key belongs to a layer if that is one of its first two words after any listener prefix.
        words = re.sub(r"^listener\.name\.[^.]+\.", "", lowered).split(".")
        is_of_used_layer = words[0] != "zookeeper" and not layers_in_use.isdisjoint(words[:2])
        if is_of_used_layer or _UNSUPPORTED.search(lowered):
            raise invalid_setting(
                key,
                "this security setting is not supported; correct or remove it (docs/secure/kafka-security.md)",
            )


def _listener(
    name: str, protocol: str, properties: Mapping[str, str], shared: Mapping[str, Any]
) -> ListenerSecurity:
    """Returns a listener's checked settings: the broker-wide `shared` values with its own overrides."""
    prefix = f"listener.name.{name.lower()}."
    values = dict(shared)
    if protocol == "SASL_SSL":
        values["ssl.client.auth"] = "none"  # Only the listener's own key counts (KIP-684).
    for definition in LISTENER_DEFINITIONS:
        if (key := prefix + definition.name) in properties:
            values[definition.name] = definition.parse(properties[key], key)

    def invalid(key: str, remedy: str) -> InvalidConfigurationError:
        """Returns the error for a setting, under the listener's own key if the file has that."""
        return invalid_setting(prefix + key if prefix + key in properties else key, remedy)

    mapper = PrincipalMapper("DEFAULT")
    if protocol.endswith("SSL"):
        mapper = _check_tls(values, invalid)
    elif prefix + "ssl.client.auth" in properties and values["ssl.client.auth"] != "none":
        raise invalid(
            "ssl.client.auth", f"listener {name} is {protocol}; give it a protocol with TLS"
        )
    jaas = {}
    if protocol.startswith("SASL"):
        mechanisms = [mechanism.upper() for mechanism in values["sasl.enabled.mechanisms"]]
        if not mechanisms or not set(mechanisms) <= set(MECHANISMS):
            raise invalid("sasl.enabled.mechanisms", f"give any of {', '.join(MECHANISMS)}")
        has_file = bool(values["aquifer.sasl.users.file"])
        jaas = {
            mechanism: _jaas(prefix, mechanism, properties, has_file=has_file)
            for mechanism in mechanisms
        }
    return ListenerSecurity(
        name=name,
        protocol=protocol,
        values=values,
        jaas=jaas,
        mapper=mapper,
        oauth=parse_oauth(prefix, properties, jaas[OAUTHBEARER]) if OAUTHBEARER in jaas else None,
        reauth_ms_by_mechanism={
            mechanism: _REAUTH_DEFINITION.parse(properties[key], key)
            for mechanism in jaas
            if (key := f"{prefix}{mechanism.lower()}.{MAX_REAUTH}") in properties
        },
        **fields_from(ListenerSecurity, values),
    )


def _check_tls(
    values: Mapping[str, Any], invalid: Callable[[str, str], Exception]
) -> PrincipalMapper:
    """Checks a TLS listener's store types and protocols, and returns its principal mapper.

    `invalid` makes the error from a key and a remedy.
    """
    for key in ("ssl.keystore.type", "ssl.truststore.type"):
        if values[key].upper() not in ("PEM", "PKCS12", "JKS", "JCEKS"):
            raise invalid(key, "use a PEM, PKCS12 or JKS store, and set the type to that")
    if not {"TLSv1.2", "TLSv1.3"} & set(values["ssl.enabled.protocols"]):
        raise invalid("ssl.enabled.protocols", "include TLSv1.2 or TLSv1.3")
    try:
        return PrincipalMapper(values["ssl.principal.mapping.rules"])
    except ValueError as error:
        raise invalid("ssl.principal.mapping.rules", str(error)) from None


def _jaas(
    prefix: str, mechanism: str, properties: Mapping[str, str], *, has_file: bool
) -> dict[str, str]:
    """Returns the options in a mechanism's `sasl.jaas.config`, on the listener whose keys have `prefix`.

    PLAIN must have options unless the listener has a users file (`has_file`).
    """
    key = f"{prefix}{mechanism.lower()}.sasl.jaas.config"
    try:
        options = parse_jaas(properties[key], mechanism) if key in properties else {}
    except ValueError as error:
        raise invalid_setting(key, str(error)) from None
    if mechanism == "PLAIN" and not (has_file or options):
        raise invalid_setting(
            key, "PLAIN has no users; list them in this key or in aquifer.sasl.users.file"
        )
    return options


def _inter_broker_mechanism(listener: ListenerSecurity) -> str | None:
    """Returns the SASL mechanism with which brokers log in on `listener`; None if it has no SASL.

    The default is the first enabled mechanism other than OAUTHBEARER. The brokers' login must be
    given in exactly one way: as a user's name in a setting, or in the JAAS line.
    """
    if not listener.jaas:
        return None
    key = "sasl.mechanism.inter.broker.protocol"
    with_password = (enabled for enabled in listener.jaas if enabled != OAUTHBEARER)
    mechanism: str = (listener.values[key] or next(with_password, OAUTHBEARER)).upper()
    if mechanism == OAUTHBEARER:
        raise refusal(
            key,
            mechanism,
            "brokers do not sign in to each other with tokens, because replication would stop "
            f"with the identity provider; enable SCRAM-SHA-512 on listener {listener.name} and "
            "use that, or set inter.broker.listener.name to an SSL listener",
        )
    if mechanism not in listener.jaas:
        raise refusal(
            key, mechanism, f"listener {listener.name} enables {', '.join(listener.jaas)}"
        )
    key = "aquifer.sasl.inter.broker.user"
    has_user_setting = bool(listener.values[key])
    has_jaas_login = "username" in listener.jaas[mechanism]
    if has_user_setting == has_jaas_login:  # Both are given, or neither.
        raise invalid_setting(
            key,
            f"brokers need one login on listener {listener.name}; set either this key, or username and"
            f" password in listener.name.{listener.name.lower()}.{mechanism.lower()}.sasl.jaas.config",
        )
    return mechanism


def _super_users(text: str) -> frozenset[str]:
    users = frozenset(filter(None, map(str.strip, text.split(";"))))
    if not all(re.fullmatch(r"User:(?!.*[,\s]User:|\*$)\S.*", user) for user in users):
        raise refusal("super.users", text, "expected User:name entries separated by semicolons")
    return users
