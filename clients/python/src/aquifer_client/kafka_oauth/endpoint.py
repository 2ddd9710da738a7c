"""Gets one access token from an identity provider or a file. No error or span has the secret or the token."""

import base64
import json
import math
import re
import ssl
import time
import urllib.error
import urllib.request
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, quote_plus, unquote, urlsplit

from aquifer_core import __version__
from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.errors import ErrorReason, UnauthenticatedError, UnavailableError
from aquifer_core.text.escaping import shortened
from aquifer_core.text.redaction import HIDDEN
from opentelemetry import trace

from aquifer_client.kafka_oauth.login import ENDPOINT, OAuthLogin
from aquifer_client.kafka_tls.properties import invalid

_TRACER: Final = trace.get_tracer("aquifer_client")
_MAX_RESPONSE_BYTES: Final = 1 << 20
_UNKNOWN_LIFETIME_S: Final = 60.0
_LONGEST_LIFETIME_S: Final = 86_400.0
_BEARER: Final = re.compile(r"[\w.~+/-]+=*", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """An access token. The times are seconds since the epoch, on this machine's clock."""

    value: str = field(repr=False)
    received_at: float
    expires_at: float


def fetch_token(login: OAuthLogin, timeout_s: float) -> Token:
    """Gets a token from the login's URL or file. It blocks, and the timeout applies to each step of the exchange.

    Raises:
        UnavailableError: the provider is unreachable or overloaded.
        UnauthenticatedError: it refuses the client, or its certificate is not trusted.
        InvalidConfigurationError: the URL gives no token.
    """
    now, parts = time.time(), urlsplit(login.url)
    value: object
    if parts.scheme == "file":
        value, expires_in_s = _read(Path(unquote(parts.path))), None
    else:
        with _TRACER.start_as_current_span("oauth token", kind=trace.SpanKind.CLIENT):
            answer = _ask(login, timeout_s)
        value, expires_in_s = answer.get("access_token"), _finite_number(answer.get("expires_in"))
    if not isinstance(value, str) or not _BEARER.fullmatch(value):
        raise invalid(
            ENDPOINT,
            "gives no access token; set it to the provider's token endpoint, or a file with only the token",
        )
    lifetime_s = _lifetime_s(value, expires_in_s, now)
    return Token(value=value, received_at=now, expires_at=now + lifetime_s)


def _lifetime_s(token: str, expires_in_s: float | None, now: float) -> float:
    """Returns for how long a token may be used, or raises `UnauthenticatedError` if it has expired.

    The lifetime comes from the provider's `expires_in` or the token's `exp` claim, whichever is
    shorter. A claim in the past is ignored if `expires_in` is positive, because this machine's
    clock may be ahead of the provider's.
    """
    exp_claim = _finite_number(_claims(token).get("exp"))
    until_exp_s = exp_claim - now if exp_claim else None
    lifetimes = [seconds for seconds in (expires_in_s, until_exp_s) if seconds and seconds > 0]
    if exp_claim and not lifetimes:
        raise UnauthenticatedError(
            f"the token from {ENDPOINT} has expired; renew it, or correct the clock"
        )
    return min(min(lifetimes, default=_UNKNOWN_LIFETIME_S), _LONGEST_LIFETIME_S)


def unavailable(login: OAuthLogin, cause: str) -> UnavailableError:
    """The error for a provider that gives no answer."""
    return UnavailableError(
        f"{_provider(login)}: {cause}; check that it is running, and {ENDPOINT}",
        reason=ErrorReason.PEER_UNAVAILABLE,
    )


def _ask(login: OAuthLogin, timeout_s: float) -> dict[str, Any]:
    """Requests a token from the identity provider, and returns the JSON object of a successful response.

    Raises:
        UnavailableError: The provider is unreachable or overloaded.
        UnauthenticatedError: It refuses the client, or its certificate is not trusted.
        InvalidConfigurationError: It answers with an HTTP status that suggests a wrong URL.
    """
    try:
        with _opener(login).open(_request(login), timeout=timeout_s) as response:
            status, answer = response.status, _json_object(response.read(_MAX_RESPONSE_BYTES))
    except (OSError, HTTPException, UnicodeError) as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(cause, ssl.SSLCertVerificationError):
            raise UnauthenticatedError(
                f"{_provider(login)}: its certificate is not trusted ({cause.verify_message}); add its"
                ' CA to the system\'s, or ssl.truststore.location="FILE" to the options of sasl.jaas.config'
            ) from None
        if isinstance(cause, TimeoutError):
            raise unavailable(login, f"no response in {timeout_s:g} s") from None
        text = getattr(cause, "strerror", None) or type(cause).__name__
        raise unavailable(login, f"unreachable ({text})") from None
    if status == 200:
        return answer
    if status in (408, 429) or status >= 500:
        raise unavailable(login, f"it answered with HTTP {status}")
    if status in (400, 401, 403):
        raise _refusal(login, status, answer)
    raise invalid(ENDPOINT, f"answers with HTTP {status}; set it to the provider's token endpoint")


def _refusal(login: OAuthLogin, status: int, answer: dict[str, Any]) -> UnauthenticatedError:
    """Returns the error for a provider that has refused the client, with the provider's reason."""
    reasons = [str(answer[key]) for key in ("error", "error_description") if key in answer]
    text = ": ".join(reasons) or f"HTTP {status}"
    # The provider's text may echo the secret, in any form in which it was sent.
    for secret in (_basic_credentials(login), quote_plus(login.client_secret), login.client_secret):
        text = text.replace(secret, HIDDEN)
    has_special_characters = quote_plus(login.client_secret) != login.client_secret
    hint = ""
    if has_special_characters and not login.encodes:
        hint = ", or set sasl.oauthbearer.header.urlencode=true"
    return UnauthenticatedError(
        f"{_provider(login)}: it refused the client ({shortened(text)}); check the client id, "
        f"secret and scope{hint}"
    )


def _opener(login: OAuthLogin) -> urllib.request.OpenerDirector:
    """Builds an opener that follows no redirect, which would take the secret elsewhere."""
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(urllib.request.HTTPHandler())
    opener.add_handler(urllib.request.UnknownHandler())
    if urlsplit(login.url).scheme == "https":
        context = login.trust.new_context()
        login.identity.load_into(context)
        opener.add_handler(urllib.request.HTTPSHandler(context=context))
    return opener


def _request(login: OAuthLogin) -> urllib.request.Request:
    """Builds the token request of the client credentials grant."""
    body = "grant_type=client_credentials"
    if login.scope:
        # Unless told to encode, Java sends the scope as it is. So a properties file may have the
        # scope encoded already, and its `%` and `+` must stay.
        body += f"&scope={quote(login.scope, safe='' if login.encodes else '%+')}"
    headers = {
        "Accept": "application/json",
        "Authorization": f"Basic {_basic_credentials(login)}",
        # Cloudflare, which is in front of many providers, refuses urllib's default user agent.
        "User-Agent": f"aquifer/{__version__}",
    }
    return urllib.request.Request(login.url, body.encode(), headers)


def _basic_credentials(login: OAuthLogin) -> str:
    parts = (login.client_id, login.client_secret)
    return base64.b64encode(
        ":".join(map(quote_plus, parts) if login.encodes else parts).encode()
    ).decode()


def _read(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return decode_edited_text(file.read(_MAX_RESPONSE_BYTES)).strip()
    except NotUtf8Error as error:
        raise invalid(ENDPOINT, f"cannot be read ({path}: {error})") from None
    except (OSError, ValueError) as error:
        cause = getattr(error, "strerror", error)
        raise invalid(ENDPOINT, f"cannot be read ({cause}); set it to a readable file") from None


def _provider(login: OAuthLogin) -> str:
    return f"identity provider at {urlsplit(login.url).netloc}"


def _claims(token: str) -> dict[str, Any]:
    """The token's claims, unverified. They are empty if the token is not a JWT."""
    with suppress(ValueError, IndexError):
        return _json_object(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
    return {}


def _json_object(data: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(data), dict):
            return parsed
    return {}


def _finite_number(value: Any) -> float | None:
    with suppress(TypeError, ValueError, OverflowError):
        if math.isfinite(number := float(value)):
            return number
    return None
