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
            "Interval at which the broker reloads the identity provider's signing keys. Keys from "
            "a `file:` URL are reloaded at least every 5 s. The broker may accept a withdrawn key "
            "until the next reload."
        ),
        validator=at_least(100),
    ),
    positive_long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        100,
        (
            "Delay before the broker retries a failed read of the identity provider's signing "
            "keys. The delay doubles with each failure."
        ),
    ),
    positive_long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        10_000,
        (
            "Maximum delay before the broker retries a failed read of the identity provider's "
            "signing keys."
        ),
    ),
    optional_string("sasl.oauthbearer.expected.issuer", "The `iss` claim that a token must have."),
    string_list(
        "sasl.oauthbearer.expected.audience",
        (),
        "Accepted audiences. A token's `aud` claim must contain at least one of them.",
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.issuer",
        False,
        (
            "Allows `sasl.oauthbearer.expected.issuer` to be unset, in which case tokens from any "
            "issuer are accepted."
        ),
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.audience",
        False,
        (
            "Allows `sasl.oauthbearer.expected.audience` to be unset, in which case tokens that "
            "were issued for other applications are accepted too."
        ),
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
        (
            "The token claim that holds the scopes. The broker grants no rights based on scopes, "
            "but refuses a token with a blank or repeated scope."
        ),
        validator=not_empty,
    ),
    non_negative_int(
        "sasl.oauthbearer.clock.skew.seconds",
        30,
        "Allowed difference between the clocks of the identity provider and the broker.",
    ),
    string(
        "sasl.oauthbearer.jwt.validator.class",
        _VALIDATORS[0],
        (
            "Class that validates tokens. Only Kafka's `DefaultJwtValidator` and "
            "`BrokerJwtValidator` are accepted."
        ),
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
