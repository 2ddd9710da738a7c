"""Establishes the principal of each connection, and serves SaslHandshake and SaslAuthenticate.

`client.principal` is None until the client has authenticated, and `client.sasl` is its SASL
*exchange* in progress. After SaslHandshake v0 an exchange is *raw*: its tokens travel as bare
frames instead of in SaslAuthenticate requests. *Rejecting* a client audits the failure, and closes
its connection after the current response.
"""

import asyncio
import math
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.auth.audit import audit
from kio.schema.errors import ErrorCode

from aquifer_broker.config.keys.oauth_keys import OAUTHBEARER
from aquifer_broker.config.principals import subject_of
from aquifer_broker.config.security import SecurityConfig
from aquifer_broker.protocol.client import ANONYMOUS, Authentication, Client, Reply
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import no_error
from aquifer_broker.protocol.messages.requests import SaslAuthenticateRequest, SaslHandshakeRequest
from aquifer_broker.protocol.messages.responses import (
    SaslAuthenticateResponse,
    SaslHandshakeResponse,
)
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security.cache import AccessCache
from aquifer_broker.security.users import StaticUsers

if TYPE_CHECKING:
    from aquifer_broker.security.oauth.components import OAuth

_BEFORE_AUTHENTICATION: Final = (ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE)
_MAX_LIFETIME_MS: Final = 2**40


class Authenticator:
    """Authenticates the connections of all listeners. `users` has an entry for each SASL listener."""

    def __init__(
        self,
        config: SecurityConfig,
        users: Mapping[str, StaticUsers],
        cache: AccessCache,
        oauth: OAuth | None = None,
    ) -> None:
        self._config = config
        self._users = users
        self._cache = cache
        self._oauth = oauth

    def identify(self, client: Client, certificate: bytes | None) -> None:
        """Sets the principal of a new connection from its `certificate`, which TLS has verified.

        On a SASL listener (one with JAAS settings), the principal is None until the login. A
        connection with neither SASL nor a certificate keeps its default principal. The client is
        rejected if its certificate maps to no principal.
        """
        listener = self._config.listeners.get(client.listener, self._config.inter_broker)
        if listener.jaas:
            client.principal = None
        elif certificate is not None:
            client.principal = None
            try:
                subject = subject_of(certificate)
            except ValueError, TypeError:
                _reject(client, ANONYMOUS, "the certificate's subject is unreadable")
                return
            client.principal = listener.mapper.principal(subject)
            if client.principal is None:
                _reject(client, subject, "no rule in ssl.principal.mapping.rules matches")

    async def admit(self, frame: memoryview, client: Client) -> Reply | None:
        """Checks a frame of an unauthenticated connection.

        Returns None if the frame is a request that is allowed at this stage, and is to be
        dispatched. In a raw exchange the frame is a SASL token, and the reply to it is returned.

        Raises:
            InvalidRequestError: The connection must be closed.
        """
        if client.sasl is not None and client.sasl.is_raw:
            if (token := await self._step(client, bytes(frame))) is not None:
                return Reply([len(token).to_bytes(4, "big") + token])
            raise InvalidRequestError("authentication failed")
        expected = _BEFORE_AUTHENTICATION if client.sasl is None else (ApiKey.SASL_AUTHENTICATE,)
        api_key = int.from_bytes(frame[:2], "big")
        if api_key in expected:
            return None
        reason = "the SASL session expired" if client.principal else "the listener requires SASL"
        _reject(client, client.principal or ANONYMOUS, reason)
        raise InvalidRequestError(reason)

    async def handshake(self, call: Call[SaslHandshakeRequest]) -> SaslHandshakeResponse:
        """Starts an authentication, or a repeated one (KIP-368)."""
        client, mechanism = call.client, call.body.mechanism
        if client.listener not in self._users:
            return {"error_code": ErrorCode.illegal_sasl_state}
        enabled = tuple(self._config.listeners[client.listener].jaas)
        if mechanism not in enabled:
            _reject(client, ANONYMOUS, "the SASL mechanism is not enabled")
            return {"error_code": ErrorCode.unsupported_sasl_mechanism, "mechanisms": enabled}
        is_raw = call.version == 0
        if mechanism == OAUTHBEARER:
            assert self._oauth is not None
            client.sasl = self._oauth.exchange(client.listener, is_raw=is_raw)
        else:
            from aquifer_broker.security.mechanisms import SaslExchange  # noqa: PLC0415

            users = self._users[client.listener]
            client.sasl = SaslExchange(mechanism, users, self._cache.verifier, is_raw=is_raw)
        return {"error_code": ErrorCode.none, "mechanisms": enabled}

    async def authenticate(self, call: Call[SaslAuthenticateRequest]) -> SaslAuthenticateResponse:
        """Processes one token. After a failure the connection is closed.

        Raises:
            UnavailableError: The token cannot be judged now. That closes the connection without a response,
                because clients retry after a disconnect, but give up after a failed authentication.
        """
        client, exchange = call.client, call.client.sasl
        if exchange is None:
            return {
                "error_code": ErrorCode.illegal_sasl_state,
                "error_message": "no SASL handshake is in progress",
                "auth_bytes": b"",
            }
        token = await self._step(client, call.body.auth_bytes)
        if token is None:
            is_oauth = exchange.mechanism == OAUTHBEARER
            default_reason = "invalid token" if is_oauth else "invalid user name or password"
            return {
                "error_code": ErrorCode.sasl_authentication_failed,
                "error_message": f"Authentication failed: {exchange.refusal or default_reason}",
                "auth_bytes": b"",
            }
        lifetime_ms = self._lifetime_ms(client, exchange) if exchange.is_complete else None
        return {**no_error(), "auth_bytes": token, "session_lifetime": lifetime_ms or 0}

    async def _step(self, client: Client, token: bytes) -> bytes | None:
        """Passes a client's token to its exchange. Returns the token to send back, or None on failure.

        A failure rejects the client, and is delayed by `failed_login_delay_ms`. When the exchange
        completes, the client gets its principal and its expiry time.
        """
        exchange, listener = client.sasl, self._config.listeners[client.listener]
        assert exchange is not None
        reason = f"invalid {exchange.mechanism} credentials"
        try:
            response = (
                await exchange.step(token) if len(token) <= listener.max_login_bytes else None
            )
        except InvalidRequestError as error:
            response, reason = None, error.message
        principal = f"User:{exchange.user}"
        if exchange.refusal:
            # OAUTHBEARER refuses a token in two steps. The first returns an error challenge, and
            # the second, after the client's reply, returns None. The failure is audited and delayed
            # at the first step, because many clients leave without replying.
            if response is None:
                client.is_rejected = True
            else:
                _record_failure(client, ANONYMOUS, exchange.refusal)
                await asyncio.sleep(listener.failed_login_delay_ms / 1000)
            return response
        # A client that authenticates again must remain the same user.
        changes_user = client.principal not in (None, principal)
        if response is None or changes_user:
            _reject(client, principal, reason)
            await asyncio.sleep(listener.failed_login_delay_ms / 1000)
            return None
        if exchange.is_complete:
            client.principal, client.sasl = principal, None
            lifetime_ms = self._lifetime_ms(client, exchange)
            client.expires_s = (
                math.inf if lifetime_ms is None else time.monotonic() + lifetime_ms / 1000
            )
        return response

    def _lifetime_ms(self, client: Client, exchange: Authentication) -> int | None:
        """Returns the session's lifetime, or None if it is unlimited.

        The session ends at the listener's re-authentication limit or when its token expires. As in
        Kafka, the lifetime is 0 if the token is valid only because of the allowed clock skew.
        """
        listener = self._config.listeners[client.listener]
        max_ms = listener.reauth_ms_by_mechanism.get(exchange.mechanism, listener.max_reauth_ms)
        until_expiry_ms = (exchange.expires_s - time.time()) * 1000
        left_ms = min(max_ms or math.inf, until_expiry_ms)  # A limit of 0 means none.
        if left_ms == math.inf:
            return None
        return int(min(max(left_ms, 0), _MAX_LIFETIME_MS))


def _reject(client: Client, claimed: str, reason: str) -> None:
    client.is_rejected = True
    _record_failure(client, claimed, reason)


def _record_failure(client: Client, claimed: str, reason: str) -> None:
    """Writes a failed login to the audit log. `claimed` is who the client claimed to be."""
    audit(
        principal=client.principal or ANONYMOUS,
        claimed=claimed[:256],
        action="Authenticate",
        allowed=False,
        reason=reason,
        listener=client.listener,
        client=client.host,
    )
