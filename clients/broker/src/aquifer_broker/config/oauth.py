"""Validates a listener's settings for SASL/OAUTHBEARER."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import unquote, urlsplit

from aquifer_core.config.definitions import refusal
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.config.jaas import TRUST_OPTIONS
from aquifer_broker.config.keys import oauth_keys
from aquifer_broker.config.settings import fields_from, missing_setting

_LOGIN_KEY: Final = re.compile(rf"(listener\.name\.[a-z0-9_.-]+?\.)?({oauth_keys.LOGIN_KEYS})")


@dataclass(frozen=True, slots=True, kw_only=True)
class KeySource:
    """Where and how often the identity provider's signing keys are read. Listeners with equal sources share the keys.

    Attributes:
        trust: The `ssl.truststore.*` options of the JAAS line, by which Kafka verifies the provider.
    """

    url: str
    refresh_ms: Annotated[int, "sasl.oauthbearer.jwks.endpoint.refresh.ms"]
    backoff_ms: Annotated[int, "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"]
    backoff_max_ms: Annotated[int, "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"]
    trust: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    @property
    def file(self) -> Path | None:
        """The file of a `file:` URL."""
        parts = urlsplit(self.url)
        return Path(unquote(parts.path)) if parts.scheme == "file" else None


@dataclass(frozen=True, slots=True, kw_only=True)
class OAuthSettings:
    """What a listener expects of a token. An empty issuer or audience is not checked."""

    keys: KeySource
    issuer: Annotated[str | None, "sasl.oauthbearer.expected.issuer"]
    audience: Annotated[tuple[str, ...], "sasl.oauthbearer.expected.audience"]
    subject_claim: Annotated[str, "sasl.oauthbearer.sub.claim.name"]
    scope_claim: Annotated[str, "sasl.oauthbearer.scope.claim.name"]
    clock_skew_s: Annotated[int, "sasl.oauthbearer.clock.skew.seconds"]


def parse_oauth(
    prefix: str, properties: Mapping[str, str], jaas: Mapping[str, str]
) -> OAuthSettings:
    """Returns the OAUTHBEARER settings of the listener whose keys start with `prefix`.

    Each setting comes from the first of these keys that is set: `PREFIX` + `oauthbearer.NAME`,
    `PREFIX` + `NAME`, and the broker-wide `NAME`. `jaas` has the options of the listener's login
    module.

    Raises:
        InvalidConfigurationError: Names the key and the remedy.
    """

    def effective_key(name: str) -> str:
        forms = (f"{prefix}oauthbearer.{name}", prefix + name)
        return next((form for form in forms if form in properties), name)

    values = {}
    for definition in oauth_keys.OAUTH_DEFINITIONS:
        key = effective_key(definition.name)
        if key in properties:
            values[definition.name] = definition.parse(properties[key], key)
        else:
            values[definition.name] = definition.default
    key = f"{prefix}oauthbearer.{oauth_keys.HANDLER_KEY}"
    handler = properties.get(key, "").strip()
    if handler and handler not in oauth_keys.HANDLERS:
        raise refusal(key, handler, f"the broker runs no Java code; use {oauth_keys.HANDLERS[0]}")
    if not values[oauth_keys.JWKS_URL]:
        raise _missing(oauth_keys.JWKS_URL, "set it to the `jwks_uri` of the identity provider")
    if not _is_usable(values[oauth_keys.JWKS_URL]):
        raise refusal(
            effective_key(oauth_keys.JWKS_URL),
            values[oauth_keys.JWKS_URL],
            "expected https://HOST/PATH without a user name, or file:///PATH",
        )
    for claim in ("issuer", "audience"):
        key = f"sasl.oauthbearer.expected.{claim}"
        waiver = f"sasl.oauthbearer.allow.unverified.{claim}"
        if not (values[key] or values[waiver]):
            raise _missing(key, f"set it to the {claim} of the tokens, or set {waiver}=true")
    trust = tuple((name, jaas[name]) for name in TRUST_OPTIONS if name in jaas)
    return OAuthSettings(
        keys=KeySource(
            url=values[oauth_keys.JWKS_URL], trust=trust, **fields_from(KeySource, values)
        ),
        **fields_from(OAuthSettings, values),
    )


def is_login_key(key: str) -> bool:
    """Whether Kafka uses the key only to get a token for the broker itself."""
    return _LOGIN_KEY.fullmatch(key) is not None


def _is_usable(url: str) -> bool:
    """Whether `url` is a local `file:` URL, or an HTTP(S) URL with a host and without a user name."""
    try:
        parts = urlsplit(url)
        if parts.scheme == "file":
            return parts.netloc in ("", "localhost") and parts.path.startswith("/")
        is_plain = url.isprintable() and " " not in url and "@" not in parts.netloc
        has_address = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return parts.scheme in ("http", "https") and has_address and is_plain


def _missing(key: str, remedy: str) -> InvalidConfigurationError:
    return missing_setting(key, f"OAUTHBEARER needs it; {remedy}")
