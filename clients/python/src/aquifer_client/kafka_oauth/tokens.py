"""Keeps a login's access token fresh, for aiokafka's tasks and librdkafka's threads."""

import asyncio
import contextvars
import functools
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from aiokafka.abc import AbstractTokenProvider  # type: ignore[import-untyped]
from aquifer_core.errors import AquiferError, UnavailableError

from aquifer_client.kafka_oauth.endpoint import Token, fetch_token, unavailable
from aquifer_client.kafka_oauth.login import OAuthLogin

_TIMEOUT_S: Final = 10.0
_RENEW_AT: Final = 0.7
"""A token is renewed after this share of its lifetime. librdkafka asks again at 0.8, and must then get a new token."""

_Request = Future[Token | AquiferError]


class TokenSource(AbstractTokenProvider):  # type: ignore[misc]
    """Gets a token from the identity provider on demand, with one request for all callers.

    While the provider is unavailable, the last token is used until it expires.

    The methods that return a token raise the errors of `fetch_token`.
    """

    def __init__(self, login: OAuthLogin) -> None:
        self._login = login
        self._lock = threading.Lock()
        self._token: Token | None = None
        self._request: _Request | None = None  # The latest request to the identity provider.
        self._deadline = 0.0  # The monotonic time after which that request counts as hung.

    async def token(self, timeout_s: float = _TIMEOUT_S) -> str:
        """Returns a current token to aiokafka."""
        request, wait_s = self._renew(timeout_s)
        if not request.done():
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.wrap_future(request), wait_s)
        return self._outcome(request, timeout_s).value

    def extensions(self) -> dict[str, str]:
        """The SASL extensions."""
        return dict(self._login.extensions)

    def __call__(
        self, _config: object = None, timeout_s: float = _TIMEOUT_S
    ) -> tuple[str, float, str, dict[str, str]]:
        """Returns a current token as librdkafka's `oauth_cb`. Blocks."""
        request, wait_s = self._renew(timeout_s)
        with suppress(TimeoutError):
            request.result(wait_s)
        token = self._outcome(request, timeout_s)
        return token.value, token.expires_at, self._login.client_id, self.extensions()

    def discard(self) -> None:
        """Forgets a token that a broker has refused."""
        self._token = None

    def _renew(self, timeout_s: float) -> tuple[_Request, float]:
        """Returns a future for a current token, and the number of seconds to wait for it.

        The future is already done if the token is not due for renewal. Otherwise it is the request
        in progress, or a new one in a thread. While the old token is valid, the wait is at most
        half of its remaining time, so that the caller can still fall back on it.
        """
        with self._lock:
            token, now = self._token, time.time()
            remaining_s = token.expires_at - now if token else 0.0
            if token and remaining_s > (1 - _RENEW_AT) * (token.expires_at - token.received_at):
                fresh: _Request = Future()
                fresh.set_result(token)
                return fresh, 0.0
            if self._request is None or self._request.done() or time.monotonic() > self._deadline:
                self._request, self._deadline = Future(), time.monotonic() + timeout_s
                self._start_fetch(self._request, timeout_s)
            wait_s = min(timeout_s, remaining_s / 2) if remaining_s > 0 else timeout_s
            return self._request, wait_s

    def _start_fetch(self, request: _Request, timeout_s: float) -> None:
        """Starts a thread that gets a token, and completes `request` with it or with the error."""
        # From here on, a caller that gives up cannot cancel the future for the others.
        request.set_running_or_notify_cancel()
        arguments = (self._fetch, request, timeout_s)
        # The thread is a daemon, so that an interrupt need not wait for the provider.
        threading.Thread(
            target=contextvars.copy_context().run, args=arguments, daemon=True, name="oauth"
        ).start()

    def _fetch(self, request: _Request, timeout_s: float) -> None:
        try:
            token = self._token = fetch_token(self._login, timeout_s)
        except AquiferError as error:
            request.set_result(error)
        else:
            request.set_result(token)

    def _outcome(self, request: _Request, timeout_s: float) -> Token:
        """Returns the request's token, or raises its error.

        If the provider is unavailable or has not answered yet, returns the last token unless that
        has expired.
        """
        timeout_error = unavailable(self._login, f"no response in {timeout_s:g} s")
        result = request.result() if request.done() else timeout_error
        last_token = self._token
        if isinstance(result, Token):
            return result
        if (
            isinstance(result, UnavailableError)
            and last_token
            and time.time() < last_token.expires_at
        ):
            return last_token
        raise result


@functools.lru_cache(maxsize=16)
def token_source(login: OAuthLogin) -> TokenSource:
    """Returns the source of a login's tokens, which all clients of the process with that login share."""
    return TokenSource(login)
