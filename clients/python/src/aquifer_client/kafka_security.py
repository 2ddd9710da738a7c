"""Translates Kafka's client security properties into aiokafka's arguments."""

import re
import ssl
from collections.abc import Mapping
from typing import Any, Final

from aquifer_core.errors import InvalidConfigurationError

_LIBRDKAFKA_NAMES: Final = {
    "sasl.mechanisms": "sasl.mechanism",
    "ssl.ca.location": "ssl.truststore.location",
    "ssl.certificate.location": "ssl.keystore.location",
}
_JAAS_OPTION: Final = re.compile(r"""(\w+)\s*=\s*(?:(["'])((?:\\.|(?!\2)[^\\])*)\2|([^\s;"']+))""")


def security_arguments(properties: Mapping[str, str]) -> dict[str, Any]:
    """Keyword arguments for any aiokafka client, from Java or librdkafka property names.

    Reads the PEM files, so call it again to pick up renewed certificates.

    Raises:
        InvalidConfigurationError: a property is invalid or would have no effect. The message has no secret.
    """
    unused = {_LIBRDKAFKA_NAMES.get(key, key): value for key, value in properties.items()}
    protocol = _choice(
        unused, "security.protocol", "PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"
    )
    arguments: dict[str, Any] = {"security_protocol": protocol}
    if protocol.endswith("SSL"):
        arguments["ssl_context"] = _ssl_context(unused)
    if protocol.startswith("SASL"):
        arguments |= _sasl_arguments(unused)
    if unused:
        raise _invalid(
            min(unused), f"is not supported with security.protocol={protocol}; remove it"
        )
    return arguments


def _ssl_context(unused: dict[str, str]) -> ssl.SSLContext:
    for store in ("truststore", "keystore"):
        _choice(unused, f"ssl.{store}.type", "PEM")
    key = "ssl.truststore.location"
    try:
        context = ssl.create_default_context(cafile=unused.pop(key, None))
        key = "ssl.keystore.location"
        if key in unused:
            password = unused.pop("ssl.key.password", "")
            context.load_cert_chain(unused.pop(key), unused.pop("ssl.key.location", None), password)
    except OSError as error:
        raise _invalid(key, f"cannot be loaded ({error}); set it to a readable PEM file") from error
    identification = _choice(unused, "ssl.endpoint.identification.algorithm", "HTTPS", "NONE", "")
    context.check_hostname = identification == "HTTPS"
    return context


def _sasl_arguments(unused: dict[str, str]) -> dict[str, str]:
    options = {
        name: bare or re.sub(r"\\(.)", r"\1", quoted)
        for name, _, quoted, bare in _JAAS_OPTION.findall(unused.pop("sasl.jaas.config", ""))
    }
    if "sasl.mechanism" not in unused:
        raise _invalid("sasl.mechanism", "is missing; set it to the listener's mechanism")
    mechanism = _choice(unused, "sasl.mechanism", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
    arguments = {"sasl_mechanism": mechanism}
    for name in ("username", "password"):
        if not (value := unused.pop(f"sasl.{name}", options.get(name, ""))):
            raise _invalid("sasl.jaas.config", f"has no {name}; add it there or set sasl.{name}")
        arguments[f"sasl_plain_{name}"] = value
    return arguments


def _choice(unused: dict[str, str], key: str, default: str, *others: str) -> str:
    value = unused.pop(key, default).strip().upper()
    if value not in (default, *others):
        raise _invalid(key, f"must be {' or '.join(filter(None, (default, *others)))}")
    return value


def _invalid(key: str, problem: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(
        f"Kafka client property {key} {problem}", metadata={"key": key}
    )
