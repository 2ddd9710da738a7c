"""Client properties from a file and the command line, for librdkafka and for direct requests."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from aquifer_client import kafka_security
from aquifer_client.kafka.brokers import Address
from aquifer_client.kafka.login import portable
from aquifer_client.kafka_tls import stores
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable
from aquifer_rpc.process.config_providers import ConfigProviders, is_provider_key
from aquifer_rpc.settings import TlsClientSettings

from aquifer_admin.kafka.java_tuning import (
    BOOTSTRAP,
    SECURITY_PREFIXES,
    for_librdkafka,
    without_membership,
    without_unknown,
)
from aquifer_admin.kafka.properties_file import read_properties

_PROTOCOL: Final = "security.protocol"
_KEY: Final = re.compile(r"[a-z][a-z0-9_]*(\.[a-z0-9_]+)*")
_ADDRESS: Final = re.compile(r"(?:\w+://)?(?:\[([\w.:%]+)\]|([\w.-]+)):([0-9]{1,5})", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """How to reach a Kafka cluster.

    Attributes:
        bootstrap: The brokers' addresses. If it is empty, they come from the metadata service.
        security: The `security.`, `ssl.` and `sasl.` properties.
        tuning: All other properties, under librdkafka's names. Only librdkafka clients use them.
    """

    bootstrap: tuple[Address, ...] = ()
    security: Mapping[str, str] = field(default_factory=dict, repr=False)
    tuning: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def read(
        cls,
        bootstrap: str | None = None,
        file: Path | None = None,
        properties: Sequence[str] | None = None,
        *,
        option: str = "--bootstrap",
    ) -> Self:
        """Builds the settings from the values of `--bootstrap`, `--command-config` and `--property`.

        `--bootstrap` and `--property` override the file. Properties of the file that the chosen
        security protocol does not use are dropped. `option` is the name that error messages use for
        `--bootstrap`.

        Raises:
            InvalidConfigurationError: A value is malformed. The message contains no secret.
        """
        from_options = _with_java_names(dict(map(_property, properties or ())))
        from_file = without_membership(_with_java_names(read_properties(file))) if file else {}
        unresolved = without_unknown(from_file) | from_options
        # Kafka's config providers resolve references in values, such as `${env:PASSWORD}`.
        providers = ConfigProviders(unresolved)
        # The default, SASL_SSL, uses all security properties, so that none is dropped.
        protocol = providers.resolve(_PROTOCOL, unresolved.get(_PROTOCOL, "SASL_SSL"))
        unused_prefixes = kafka_security.unused_prefixes(protocol)
        if bootstrap is not None:
            unresolved.pop(BOOTSTRAP, None)
        merged: dict[str, str] = {}
        for key, value in unresolved.items():
            is_unused_in_file = key not in from_options and key.startswith(unused_prefixes)
            if not is_unused_in_file and not is_provider_key(key):
                merged[key] = providers.resolve(key, value)
        servers = merged.pop(BOOTSTRAP, bootstrap)
        security = security_of(merged)
        return cls(
            bootstrap=() if servers is None else parse_addresses(servers, option),
            security=security,
            tuning=for_librdkafka({key: merged[key] for key in merged if key not in security}),
        )


class Security:
    """The security protocol and credentials for one listener.

    If the properties name no trust store or key store, the files of the `--tls-*` options (`tls`)
    are used.

    Raises:
        InvalidConfigurationError: A property is invalid or would have no effect.
    """

    def __init__(
        self, properties: Mapping[str, str], tls: TlsClientSettings | None, listener: str = ""
    ) -> None:
        self.protocol = properties.get(_PROTOCOL, _implied(properties, tls, listener)).upper()
        self._properties = _with_java_names({**properties, _PROTOCOL: self.protocol})
        if tls and self.protocol.endswith("SSL"):
            given = self._properties.keys()
            if tls.ca_file and given.isdisjoint((stores.TRUSTSTORE, stores.CERTIFICATES)):
                self._properties[stores.TRUSTSTORE] = str(tls.ca_file)
            if tls.certificate_file and given.isdisjoint((stores.KEYSTORE, stores.CHAIN)):
                self._properties[stores.KEYSTORE] = str(tls.certificate_file)
                self._properties[stores.KEY_FILE] = str(tls.key_file)
        self.aiokafka: dict[str, Any] = kafka_security.security_arguments(self._properties)

    def portable(self) -> dict[str, str]:
        """Returns the settings in a form that refers to no local file, for use on another machine."""
        return portable(self._properties)

    def librdkafka(self) -> dict[str, Any]:
        """The same settings under librdkafka's names."""
        return kafka_security.librdkafka_security(self._properties)


def security_of(properties: Mapping[str, str]) -> dict[str, str]:
    """The `security.`, `ssl.` and `sasl.` properties."""
    return {key: value for key, value in properties.items() if key.startswith(SECURITY_PREFIXES)}


def _implied(properties: Mapping[str, str], tls: TlsClientSettings | None, listener: str) -> str:
    """Infers the security protocol when `security.protocol` is not given.

    SASL properties always imply TLS, so that a password is sent in the clear only on explicit
    request. Any other security property implies SSL. So do the `--tls-*` options (`tls`), unless
    the listener is named PLAINTEXT.
    """
    if any(key.startswith("sasl.") for key in properties):
        return "SASL_SSL"
    return "SSL" if properties or (tls and listener != "PLAINTEXT") else "PLAINTEXT"


def parse_addresses(text: str, option: str = "--bootstrap") -> tuple[Address, ...]:
    """Parses a comma-separated list; raises `InvalidConfigurationError`."""
    found = []
    parts = [address.strip() for address in text.split(",") if address.strip()]
    for part in parts or [""]:  # An empty list is refused like an empty address.
        match = _ADDRESS.fullmatch(part)
        if match is None or not 0 < int(match[3]) < 65_536:
            raise InvalidConfigurationError(
                f"invalid broker address {quotable(part)!r}; {option} and {BOOTSTRAP} take a"
                " comma-separated list of host:port"
            )
        ipv6_host, other_host, port = match.groups()
        found.append((ipv6_host or other_host, int(port)))
    return tuple(found)


def _property(text: str) -> tuple[str, str]:
    key, separator, value = (part.strip() for part in text.partition("="))
    if not separator or not _KEY.fullmatch(key):
        raise InvalidConfigurationError("--property takes KEY=VALUE, such as client.id=billing")
    return key, value


def _with_java_names(properties: Mapping[str, str]) -> dict[str, str]:
    """Renames properties to their Java names, so that both names of a property override each other."""
    for key in properties:
        kafka_security.check_spelling(key)
    return {kafka_security.JAVA_NAMES.get(key, key): value for key, value in properties.items()}
