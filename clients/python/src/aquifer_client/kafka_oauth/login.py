"""Reads the OAuth login from client properties, under Java's or librdkafka's names.

`unused` holds the properties that have not been read yet, and a `take` function removes those that
it reads. `jaas` holds the options of the login module in `sasl.jaas.config`.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self
from urllib.parse import urlsplit

from aquifer_client.kafka_tls.properties import invalid, take_choice
from aquifer_client.kafka_tls.stores import Identity, Trust

_PREFIX: Final = "sasl.oauthbearer."
ENDPOINT: Final = f"{_PREFIX}token.endpoint.url"
METHOD: Final = f"{_PREFIX}method"
"""A property of librdkafka that the Java client lacks."""

_KAFKA: Final = r"org\.apache\.kafka\.common\.security\.oauthbearer\."
_BUILT_IN: Final = {
    f"{_PREFIX}jwt.retriever.class": rf"{_KAFKA}(Default|ClientCredentials|File)JwtRetriever",
    f"{_PREFIX}jwt.validator.class": rf"{_KAFKA}(Default|Client)JwtValidator",
}
_BROKER_ONLY: Final = re.compile(
    r"sasl\.oauthbearer\.((jwks|expected|allow\.unverified|clock\.skew)\..+|(sub|scope)\.claim\.name)"
    r"|sasl\.kerberos\..+"
)
_EXTENSION: Final = "extension_"


@dataclass(frozen=True, slots=True, kw_only=True)
class OAuthLogin:
    """The settings for getting OAuth tokens. A `file:` URL needs no client id or secret.

    Attributes:
        encodes: the client id and secret are URL-encoded in the header, as RFC 6749 asks and Java does not by default.
        trust: the CAs that verify the provider's certificate.
    """

    url: str = field(repr=False)
    client_id: str = ""
    client_secret: str = field(default="", repr=False)
    scope: str = ""
    encodes: bool = False
    extensions: tuple[tuple[str, str], ...] = ()
    trust: Trust = field(default_factory=Trust)
    identity: Identity = field(default_factory=Identity)

    @classmethod
    def take(cls, unused: dict[str, str], jaas: Mapping[str, str]) -> Self:
        """Reads the login, and removes its properties from `unused`.

        As in Java, a property overrides the corresponding JAAS option.

        Raises:
            InvalidConfigurationError: a property is missing or invalid. The message has no secret.
        """
        _take_java_only(unused)
        take_choice(unused, METHOD, "OIDC")
        url = _checked_url(unused.pop(ENDPOINT, ""))
        credentials = {}
        for name, option in (("id", "clientId"), ("secret", "clientSecret")):
            # Java's property comes first, then librdkafka's, and then the JAAS option.
            key = f"{_PREFIX}client.credentials.client.{name}"
            fallback = unused.pop(f"{_PREFIX}client.{name}", "") or jaas.get(option, "")
            credentials[name] = (unused.pop(key, "") or fallback).strip()
            if not credentials[name] and urlsplit(url).scheme != "file":
                raise invalid(key, f"is missing; set it, or {option} in sasl.jaas.config")
        tls_options = {key: value for key, value in jaas.items() if key.startswith("ssl.")}
        login = cls(
            url=url,
            client_id=credentials["id"],
            client_secret=credentials["secret"],
            scope=(unused.pop(f"{_PREFIX}scope", "") or jaas.get("scope", "")).strip(),
            encodes=take_choice(unused, f"{_PREFIX}header.urlencode", "FALSE", "TRUE") == "TRUE",
            extensions=_take_extensions(unused, jaas),
            trust=Trust.take(tls_options),
            identity=Identity.take(tls_options),
        )
        # The two `take` calls have removed the TLS options that they support.
        if unsupported := tls_options.keys() - {"ssl.protocol"}:
            raise invalid(
                "sasl.jaas.config", f"has the unsupported option {min(unsupported)}; remove it"
            )
        return login


def _take_java_only(unused: dict[str, str]) -> None:
    """Removes the properties that only matter to a broker or that name Java's built-in classes.

    Raises `InvalidConfigurationError` for a custom Java class or a JWT assertion, which this client
    cannot use.
    """
    for key in list(unused):
        if key in _BUILT_IN and not re.fullmatch(f"({_BUILT_IN[key]})?", unused[key]):
            raise invalid(key, "names Java code, which this client cannot run; use a client secret")
        if key.startswith(f"{_PREFIX}assertion."):
            raise invalid(key, "is not supported; use a client secret, or a file: URL with a token")
        if key in _BUILT_IN or _BROKER_ONLY.fullmatch(key):
            del unused[key]


def _checked_url(url: str) -> str:
    """Returns the token endpoint's URL, or raises `InvalidConfigurationError` if it is missing or invalid.

    It must be a local `file:` URL, or an HTTP(S) URL of printable ASCII without a user or password.
    """
    if not url:
        raise invalid(ENDPOINT, "is missing; set it to the identity provider's token endpoint")
    try:
        parts = urlsplit(url)
        is_web = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        is_file = parts.scheme == "file" and parts.netloc in ("", "localhost")
        has_user = "@" in parts.netloc
        is_printable_ascii = re.fullmatch("[!-~]+", url)
        if is_file or (is_web and not has_user and is_printable_ascii):
            return url
    except ValueError:
        pass
    raise invalid(ENDPOINT, "must be an https:, http: or file: URL without a user or password")


def _take_extensions(
    unused: dict[str, str], jaas: Mapping[str, str]
) -> tuple[tuple[str, str], ...]:
    """Returns the SASL extensions as names and values, which must have the form that RFC 7628 allows.

    They come from the JAAS options `extension_NAME`, and from the `NAME=VALUE` list in the property
    `sasl.oauthbearer.extensions`, which takes precedence.
    """
    key = f"{_PREFIX}extensions"
    extensions = {
        name.removeprefix(_EXTENSION): value
        for name, value in jaas.items()
        if name.startswith(_EXTENSION)
    }
    listed = unused.pop(key, "")
    for pair in listed.split(","):
        if pair.strip():
            name, _, value = pair.strip().partition("=")
            extensions[name] = value
    for name, value in extensions.items():
        # The name `auth` is reserved for the token itself.
        if name == "auth" or not re.fullmatch("[A-Za-z]+=[ -~]+", f"{name}={value}"):
            raise invalid(
                key if listed else "sasl.jaas.config",
                "has an invalid SASL extension; use letters for its name, and ASCII for its value",
            )
    return tuple(extensions.items())
