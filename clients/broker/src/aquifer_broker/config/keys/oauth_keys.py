"""The keys of `server.properties` for SASL/OAUTHBEARER (KIP-768)."""

from typing import Final

from aquifer_core.config.definitions import ConfigType, at_least, define, not_empty, one_of
from aquifer_core.config.kinds import (
    boolean,
    non_negative_int,
    optional_string,
    positive_long,
    string,
    string_list,
)

OAUTHBEARER: Final = "OAUTHBEARER"
JWKS_URL: Final = "sasl.oauthbearer.jwks.endpoint.url"

_PACKAGE: Final = "org.apache.kafka.common.security.oauthbearer"
_VALIDATORS: Final = (f"{_PACKAGE}.DefaultJwtValidator", f"{_PACKAGE}.BrokerJwtValidator")

OAUTH_DEFINITIONS: Final = (
    optional_string(
        JWKS_URL,
        "The `https:`, `http:` or `file:` URL of the identity provider's JSON Web Key Set.",
    ),
    define(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        ConfigType.LONG,
        3_600_000,
        (
            "Interval between reads of the signing keys (at most 5 s for a file). A withdrawn key "
            "can stay valid this long."
        ),
        validator=at_least(100),
    ),
    positive_long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        100,
        "Delay after a failed read of the keys; it doubles with each failure.",
    ),
    positive_long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        10_000,
        "Maximum delay after a failed read of the keys.",
    ),
    optional_string("sasl.oauthbearer.expected.issuer", "The `iss` claim that a token must have."),
    string_list(
        "sasl.oauthbearer.expected.audience", (), "A token's `aud` claim must have one of these."
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.issuer",
        False,
        "Whether the expected issuer may be unset, which admits any issuer.",
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.audience",
        False,
        "Whether the expected audience may be unset, which admits tokens for other applications.",
    ),
    string(
        "sasl.oauthbearer.sub.claim.name",
        "sub",
        "The claim that holds the user's name.",
        validator=not_empty,
    ),
    string(
        "sasl.oauthbearer.scope.claim.name",
        "scope",
        "The claim that holds the scopes. They grant nothing, but must not be blank or repeated.",
        validator=not_empty,
    ),
    non_negative_int(
        "sasl.oauthbearer.clock.skew.seconds",
        30,
        "Allowed difference between the clocks of the provider and the broker.",
    ),
    string(
        "sasl.oauthbearer.jwt.validator.class",
        _VALIDATORS[0],
        "Only Kafka's own validator for brokers is supported.",
        validator=one_of(*_VALIDATORS),
    ),
)
"""Each of these keys also takes the prefixes `listener.name.<listener>.` and
`listener.name.<listener>.oauthbearer.`.
"""

HANDLER_KEY: Final = "sasl.server.callback.handler.class"
HANDLERS: Final = (
    f"{_PACKAGE}.OAuthBearerValidatorCallbackHandler",
    f"{_PACKAGE}.secured.OAuthBearerValidatorCallbackHandler",
)
"""Kafka's callback handlers, which the broker implements itself. As in Kafka, the key needs the mechanism's prefix."""

LOGIN_KEYS: Final = (
    r"oauthbearer\.sasl\.login\.callback\.handler\.class|sasl\.login\.(connect|read|refresh|retry)\.[a-z.]+"
    r"|sasl\.oauthbearer\.(token\.endpoint\.url|scope|header\.urlencode|jwt\.retriever\.class"
    r"|(assertion|client\.credentials)\.[a-z.]+)"
)
"""A pattern of the keys with which a Kafka broker gets a token of its own, even if it never uses it."""
