"""Client properties from a file and the command line, for librdkafka and for direct requests."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self, TypeAlias

from aquifer_client.kafka_security import security_arguments
from aquifer_core.config.text import decode_edited_text, find_quotes_or_comment
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import iter_properties
from aquifer_core.text.redaction import quotable
from aquifer_rpc.settings import TlsClientSettings

Address: TypeAlias = tuple[str, int]

CLIENT_ID: Final = "aquifer"

_BOOTSTRAP: Final = "bootstrap.servers"
_PROTOCOL: Final = "security.protocol"
_SECURITY: Final = ("security.", "ssl.", "sasl.")
_JAVA_NAMES: Final = {
    "ssl.truststore.location": "ssl.ca.location",
    "ssl.keystore.location": "ssl.certificate.location",
    "sasl.mechanisms": "sasl.mechanism",
}
_KEY: Final = re.compile(r"[a-z][a-z0-9_]*(\.[a-z0-9_]+)*")
_ADDRESS: Final = re.compile(r"(?:\w+://)?(?:\[([\w.:%]+)\]|([\w.-]+)):([0-9]{1,5})", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """How to reach a Kafka cluster.

    Attributes:
        bootstrap: empty to ask the metadata service.
        security: the `security.`, `ssl.` and `sasl.` properties.
        tuning: all other properties, which only librdkafka takes.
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
    ) -> Self:
        """From the values of `--bootstrap`, `--command-config` and `--property`.

        Raises:
            InvalidConfigurationError: one is malformed. The message has no secret.
        """
        given = dict(map(_property, properties or ()))
        saved = _read_file(file) if file else {}
        protocol = given.get(_PROTOCOL, "SASL_SSL").upper()
        unused = tuple(f"{layer}." for layer in ("sasl", "ssl") if layer.upper() not in protocol)
        merged = {key: value for key, value in saved.items() if not key.startswith(unused)} | given
        servers = merged.pop(_BOOTSTRAP, None)
        servers = servers if bootstrap is None else bootstrap
        return cls(
            bootstrap=() if servers is None else _addresses(servers),
            security={key: value for key, value in merged.items() if key.startswith(_SECURITY)},
            tuning={key: value for key, value in merged.items() if not key.startswith(_SECURITY)},
        )


class Security:
    """The protocol and credentials for one listener. The `--tls-*` files fill in for missing properties.

    Raises:
        InvalidConfigurationError: a property is invalid or would have no effect.
    """

    def __init__(
        self, properties: Mapping[str, str], tls: TlsClientSettings | None, listener: str = ""
    ) -> None:
        self.protocol = properties.get(_PROTOCOL, _implied(properties, tls, listener)).upper()
        self._properties = {**properties, _PROTOCOL: self.protocol}
        if tls and self.protocol.endswith("SSL"):
            if tls.ca_file:
                self._properties.setdefault("ssl.ca.location", str(tls.ca_file))
            if tls.certificate_file and "ssl.certificate.location" not in properties:
                self._properties["ssl.certificate.location"] = str(tls.certificate_file)
                self._properties["ssl.key.location"] = str(tls.key_file)
        self.aiokafka: dict[str, Any] = security_arguments(self._properties)

    def librdkafka(self) -> dict[str, str]:
        """The same settings under librdkafka's names."""
        found = {
            key: value
            for key, value in self._properties.items()
            if not key.startswith("sasl.") and not key.endswith("store.type")
        }
        if "ssl.certificate.location" in found:
            found.setdefault("ssl.key.location", found["ssl.certificate.location"])
        if context := self.aiokafka.get("ssl_context"):
            check = "https" if context.check_hostname else "none"
            found["ssl.endpoint.identification.algorithm"] = check
        if self.protocol.startswith("SASL"):
            found["sasl.mechanism"] = self.aiokafka["sasl_mechanism"]
            found["sasl.username"] = self.aiokafka["sasl_plain_username"]
            found["sasl.password"] = self.aiokafka["sasl_plain_password"]
        return found


def address_text(address: Address) -> str:
    """`host:port`, with an IPv6 address in brackets."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _implied(properties: Mapping[str, str], tls: TlsClientSettings | None, listener: str) -> str:
    """A password is sent without TLS only if `security.protocol` says so."""
    if any(key.startswith("sasl.") for key in properties):
        return "SASL_SSL"
    return "SSL" if properties or (tls and listener != "PLAINTEXT") else "PLAINTEXT"


def _addresses(text: str) -> tuple[Address, ...]:
    found = []
    for part in [each.strip() for each in text.split(",") if each.strip()] or [""]:
        match = _ADDRESS.fullmatch(part)
        if match is None or not 0 < int(match[3]) < 65_536:
            raise InvalidConfigurationError(
                f"invalid broker address {quotable(part)!r}; --bootstrap and {_BOOTSTRAP} take a"
                " comma-separated list of host:port"
            )
        found.append((match[1] or match[2], int(match[3])))
    return tuple(found)


def _property(text: str) -> tuple[str, str]:
    key, separator, value = (part.strip() for part in text.partition("="))
    if not separator or not _KEY.fullmatch(key):
        raise InvalidConfigurationError("--property takes KEY=VALUE, such as client.id=billing")
    return _JAVA_NAMES.get(key, key), value


def _read_file(file: Path) -> dict[str, str]:
    found = {}
    try:
        for line, entry in iter_properties(decode_edited_text(file.read_bytes())):
            if problem := _mistake(entry.key, entry.value, entry.source):
                raise ValueError(f"line {line}: {problem}")
            found[_JAVA_NAMES.get(entry.key, entry.key)] = entry.value.strip()
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise InvalidConfigurationError(
            f"--command-config {quotable(str(file))}: {cause}"
        ) from None
    return found


def _mistake(key: str, value: str, source: str) -> str | None:
    if not _KEY.fullmatch(key) or not re.match(r"\s*[=:]", source.lstrip().removeprefix(key)):
        return "expected key=value, with the key in lower case"
    unescaped = re.sub(r"\\(u[0-9a-fA-F]{4}|\W)", "_", source.lstrip()[len(key) :].lstrip()[1:])
    if "\\" in unescaped or re.search("[\ud800-\udfff]", value):
        return rf"write a backslash in the value of {key} as \\"
    if key != "sasl.jaas.config" and (found := find_quotes_or_comment(unescaped)):
        return f"the value of {key} {found}; remove that"
    return None
