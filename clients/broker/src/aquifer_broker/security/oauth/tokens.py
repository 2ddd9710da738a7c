"""Validates JSON Web Tokens as Kafka's `BrokerJwtValidator` does."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

import jwt

from aquifer_broker.config.oauth import OAuthSettings
from aquifer_broker.security.oauth.key_set import ALGORITHMS, THUMBPRINTS, Thumbprints
from aquifer_broker.security.oauth.provider import ProviderKeys

_MAX_TIME_S: Final = 2**63 // 1000
# The library's own texts may quote the token.
_WRONG_CLAIMS: Final[Mapping[type, str]] = {
    jwt.ExpiredSignatureError: "the token has expired",
    jwt.ImmatureSignatureError: "the token is not valid yet",
    jwt.InvalidIssuerError: "the token's issuer is not sasl.oauthbearer.expected.issuer",
    jwt.InvalidAudienceError: "the token's audience is not in sasl.oauthbearer.expected.audience",
}


class TokenRefusedError(Exception):
    """A token is not valid. The message gives the reason, and quotes no part of the token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bearer:
    """What a valid token proves. `expires_s` is in seconds since the epoch."""

    user: str
    expires_s: float


class TokenValidator:
    """Checks the tokens of one listener."""

    def __init__(self, settings: OAuthSettings, keys: ProviderKeys) -> None:
        self._settings = settings
        self._keys = keys
        self._decoder = jwt.PyJWT(
            {
                "require": ["exp", "iat"],
                "verify_aud": bool(settings.audience),
                # Kafka accepts a token from the future, and another claim may name the user.
                "verify_iat": False,
                "verify_sub": False,
            }
        )

    async def validate(self, token: str) -> Bearer:
        """Verifies a token, and returns its user and expiry. It waits only if the token's key is unknown.

        Raises:
            TokenRefusedError: The token is not valid.
            UnavailableError: Its key is unknown, and the provider cannot be asked.
        """
        settings = self._settings
        try:
            encoded_header, _, _ = token.partition(".")
            algorithm, key_id, thumbprints = _algorithm_and_key_names(encoded_header)
            key = await self._key(algorithm, key_id, thumbprints)
            claims = self._decoder.decode(
                token,
                key,
                algorithms=[key.algorithm_name],
                audience=settings.audience or None,
                issuer=settings.issuer or None,
                leeway=settings.clock_skew_s,
            )
        except jwt.InvalidSignatureError:
            raise TokenRefusedError("the token's signature is wrong") from None
        except jwt.MissingRequiredClaimError as error:
            raise TokenRefusedError(f"the token lacks the claim {error.claim}") from None
        except jwt.PyJWTError as error:
            reason = _WRONG_CLAIMS.get(type(error), "the token is not a well-formed, signed JWT")
            raise TokenRefusedError(reason) from None
        _check_scopes(claims, settings.scope_claim)
        return Bearer(user=_user(claims, settings.subject_claim), expires_s=_expiry_s(claims))

    async def _key(self, algorithm: str, key_id: str | None, thumbprints: Thumbprints) -> jwt.PyJWK:
        keys = await self._keys.including(key_id, thumbprints)
        if (key := keys.key(key_id, algorithm, thumbprints)) is None:
            raise TokenRefusedError("the provider has no key with the token's id and algorithm")
        return key


@lru_cache(32)
def _algorithm_and_key_names(encoded_header: str) -> tuple[str, str | None, Thumbprints]:
    """Decodes a token's header. The result is cached, because all tokens of one key have the same header."""
    header = jwt.get_unverified_header(f"{encoded_header}..")
    if header.get("alg") not in ALGORITHMS:
        raise TokenRefusedError(f"the token is not signed with one of {', '.join(ALGORITHMS)}")
    thumbprints = tuple((name, header[name]) for name in THUMBPRINTS if header.get(name))
    return header["alg"], header.get("kid"), thumbprints


def _user(claims: Mapping[str, Any], claim: str) -> str:
    """Returns the user name in the given claim, or raises `TokenRefusedError`.

    A name with surrounding spaces is refused: Kafka would trim them, which would merge two of the
    provider's users.
    """
    name = claims.get(claim)
    if not (isinstance(name, str) and name and name.isprintable() and name == name.strip()):
        raise TokenRefusedError(f"the token's claim {claim} is missing or not a user name")
    return name


def _expiry_s(claims: Mapping[str, Any]) -> float:
    expires_s = claims["exp"]
    times = [expires_s, claims["iat"], 0 if claims.get("nbf") is None else claims["nbf"]]
    are_numbers = all(type(value) in (int, float) and 0 <= value < _MAX_TIME_S for value in times)
    if not are_numbers or expires_s < max(times):
        raise TokenRefusedError("the token's claims exp, iat and nbf are not consistent times")
    return float(expires_s)


def _check_scopes(claims: Mapping[str, Any], claim: str) -> None:
    given = claims.get(claim)
    scopes = [given] if isinstance(given, str) else given if isinstance(given, list) else []
    distinct = {scope.strip() for scope in scopes if isinstance(scope, str)} - {""}
    if len(distinct) < len(scopes):
        raise TokenRefusedError(f"the token's claim {claim} has a blank or repeated scope")
