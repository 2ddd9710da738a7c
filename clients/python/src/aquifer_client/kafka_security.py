"""Translates Kafka's client security properties, under Java's or librdkafka's names, for aiokafka and librdkafka.

`unused` holds the properties that have not been read yet. A `take` function removes those that it
reads.
"""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from aquifer_core.text.jaas import parse_login_module

from aquifer_client.kafka_oauth.login import ENDPOINT, METHOD, OAuthLogin
from aquifer_client.kafka_tls import stores
from aquifer_client.kafka_tls.handshake import Handshake
from aquifer_client.kafka_tls.properties import invalid, take_choice
from aquifer_client.kafka_tls.stores import Identity, Trust

if TYPE_CHECKING:
    from aquifer_client.kafka_oauth.tokens import TokenSource

JAVA_NAMES: Final = {
    "sasl.mechanisms": "sasl.mechanism",
    "ssl.ca.location": stores.TRUSTSTORE,
    "ssl.ca.pem": stores.CERTIFICATES,
    "ssl.certificate.location": stores.KEYSTORE,
    "ssl.certificate.pem": stores.CHAIN,
    "ssl.key.pem": stores.KEY,
}
"""Java's name for each property that librdkafka names differently."""

_KEYS: Final = (
    *JAVA_NAMES,
    *JAVA_NAMES.values(),
    *(f"ssl.{store}store.{part}" for store in ("trust", "key") for part in ("type", "password")),
    *("security.protocol", "sasl.jaas.config", "sasl.username", "sasl.password"),
    *("ssl.key.location", "ssl.key.password", "ssl.protocol", "ssl.enabled.protocols"),
    *("ssl.cipher.suites", "ssl.endpoint.identification.algorithm"),
)
_JAVA_TUNING: Final = re.compile(
    r"ssl\.(provider|(key|trust)manager\.algorithm|secure\.random\.implementation)"
    r"|sasl\.login\.(refresh\..+|(connect|read)\.timeout\.ms|retry\.backoff(\.max)?\.ms)"
    r"|sasl\.kerberos\.ticket\.renew\..+"
)
_JAVA_CODE: Final = re.compile(r"security\.providers|(ssl|sasl)\.(?!oauthbearer).+\.class")
_OAUTH_HANDLER: Final = re.compile(
    r"org\.apache\.kafka\.common\.security\.oauthbearer\.(secured\.)?OAuthBearerLoginCallbackHandler"
)
_OAUTH: Final = "OAUTHBEARER"
_OTHER_MECHANISMS: Final = ("sasl.kerberos.", "sasl.oauthbearer.")
_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")


def security_arguments(properties: Mapping[str, str]) -> dict[str, Any]:
    """Returns the security properties as keyword arguments for any aiokafka client.

    It reads the trust store and key store, so call it again to pick up renewed certificates.

    Raises:
        InvalidConfigurationError: a property is invalid or would have no effect. The message has no secret.
    """
    protocol, unused = _protocol_and_rest(properties)
    arguments: dict[str, Any] = {"security_protocol": protocol}
    if protocol.endswith("SSL"):
        context = arguments["ssl_context"] = Trust.take(unused).new_context()
        Identity.take(unused).load_into(context)
        Handshake.take(unused).apply_to(context)
    if protocol.startswith("SASL") and _uses_oauth(unused):
        arguments |= {"sasl_mechanism": _OAUTH, "sasl_oauth_token_provider": _take_tokens(unused)}
    elif protocol.startswith("SASL"):
        names = ("sasl_mechanism", "sasl_plain_username", "sasl_plain_password")
        arguments |= zip(names, _take_login(unused), strict=True)
    if unused:
        raise invalid(min(unused), f"is not supported with security.protocol={protocol}; remove it")
    return arguments


def librdkafka_security(properties: Mapping[str, str]) -> dict[str, Any]:
    """Returns the security properties in the form that any librdkafka client takes.

    Properties that this module does not translate are passed on for librdkafka to check, unless
    they have no effect with the security protocol.

    With OAuth, `oauth_cb` is the source of tokens, unless `sasl.oauthbearer.method` selects
    librdkafka's own source.

    Raises:
        InvalidConfigurationError: a property is invalid. The message has no secret.
    """
    protocol, unused = _protocol_and_rest(properties)
    translated: dict[str, Any] = {"security.protocol": protocol}
    if protocol.endswith("SSL"):
        for part in (Trust.take(unused), Identity.take(unused), Handshake.take(unused)):
            translated |= part.librdkafka()
    if protocol.startswith("SASL") and unused.get("sasl.mechanism", "").upper() in _MECHANISMS:
        names = ("sasl.mechanism", "sasl.username", "sasl.password")
        translated |= zip(names, _take_login(unused), strict=True)
    elif (
        protocol.startswith("SASL")
        and _uses_oauth(unused)
        and ENDPOINT in unused
        and METHOD not in unused
    ):
        # There is a token endpoint, and librdkafka's own source of tokens is not selected.
        translated |= {"sasl.mechanism": _OAUTH, "oauth_cb": _take_tokens(unused)}
    ineffective_prefixes = unused_prefixes(protocol)
    return translated | {
        key: value for key, value in unused.items() if not key.startswith(ineffective_prefixes)
    }


def unused_prefixes(protocol: str) -> tuple[str, ...]:
    """The prefixes, among `ssl.` and `sasl.`, whose properties have no effect with a security protocol."""
    return tuple(f"{layer}." for layer in ("sasl", "ssl") if layer.upper() not in protocol.upper())


def is_ignored(key: str) -> bool:
    """Whether a valid security property only concerns Java's client."""
    return bool(_JAVA_TUNING.fullmatch(key) or _JAVA_CODE.fullmatch(key))


def check_spelling(key: str) -> None:
    """Raises `InvalidConfigurationError` if the key is nearly that of a security property."""
    is_known = key in _KEYS or key == "ssl.crl.location"  # only librdkafka has that one
    if not is_known and (meant := difflib.get_close_matches(key, _KEYS, n=1, cutoff=0.87)):
        raise invalid(key, f"is unknown; did you mean {meant[0]}?")


def _protocol_and_rest(properties: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Returns the security protocol, and the other properties under Java's names.

    Properties that only concern Java's client are dropped. A misspelled key, or one that names
    custom Java code, raises `InvalidConfigurationError`.
    """
    unused = {}
    for key, value in properties.items():
        if _JAVA_CODE.fullmatch(key):
            # Kafka's own OAuth handler is accepted, because this client does the same work.
            if value and not _OAUTH_HANDLER.fullmatch(value):
                raise invalid(
                    key,
                    (
                        "names Java code, which this client cannot run; use a PLAIN, SCRAM or "
                        "OAUTHBEARER login or a key store without it"
                    ),
                )
        elif not _JAVA_TUNING.fullmatch(key):
            check_spelling(key)
            unused[JAVA_NAMES.get(key, key)] = value
    protocols = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
    return take_choice(unused, "security.protocol", *protocols), unused


def _take_jaas_options(unused: dict[str, str]) -> dict[str, str]:
    text = unused.pop("sasl.jaas.config", "")
    try:
        module = parse_login_module(text, lenient=True) if text.strip() else None
    except ValueError as error:
        raise invalid("sasl.jaas.config", f"is not valid: {error}") from None
    return dict(module.options) if module else {}


def _uses_oauth(unused: Mapping[str, str]) -> bool:
    return unused.get("sasl.mechanism", "").strip().upper() == _OAUTH


def _take_tokens(unused: dict[str, str]) -> TokenSource:
    # Imported on use: aiokafka would slow down every start.
    from aquifer_client.kafka_oauth.tokens import token_source  # noqa: PLC0415

    del unused["sasl.mechanism"]
    return token_source(OAuthLogin.take(unused, _take_jaas_options(unused)))


def _take_login(unused: dict[str, str]) -> list[str]:
    """Returns the mechanism, user name and password of a PLAIN or SCRAM login.

    It removes their properties from `unused`, and also those of Kerberos and OAuth, which have no
    effect.
    """
    options = _take_jaas_options(unused)
    if "sasl.mechanism" not in unused:
        raise invalid("sasl.mechanism", "is missing; set it to the listener's mechanism")
    login = [take_choice(unused, "sasl.mechanism", *_MECHANISMS, _OAUTH)]
    if options.get("tokenauth", "").lower() == "true":
        raise invalid("sasl.jaas.config", "has a delegation token; log in as a user instead")
    for name in ("username", "password"):
        if not (value := unused.pop(f"sasl.{name}", options.get(name, ""))):
            raise invalid("sasl.jaas.config", f"has no {name}; add it there or set sasl.{name}")
        login.append(value)
    for key in [name for name in unused if name.startswith(_OTHER_MECHANISMS)]:
        del unused[key]
    return login
