"""Both sides of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802, through scramp)."""

import math
import unicodedata
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from aquifer_core.bounds.connections import SCRAM_LOGIN_NAME, SCRAM_MESSAGE
from aquifer_core.cluster_metadata.access import ScramCredential
from scramp import ScramClient, ScramException, ScramMechanism  # type: ignore[import-untyped]

from aquifer_broker.peers.client import LoginRefusedError
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security.users import StaticUsers


class SaslExchange:
    """The server's side of one login by PLAIN or SCRAM. Implements `Authentication`.

    `users` are those of the broker's files, and `stored` looks up a SCRAM credential from the
    database by user name and mechanism.
    """

    def __init__(
        self,
        mechanism: str,
        users: StaticUsers,
        stored: Callable[[str, str], ScramCredential | None],
        *,
        is_raw: bool,
    ) -> None:
        self.mechanism = mechanism
        self.is_raw = is_raw
        self._users = users
        self._stored = stored
        self.user = ""
        self.is_complete = False
        self.expires_s = math.inf
        self.refusal: str | None = None
        self._scram: Any = None

    async def step(self, token: bytes) -> bytes | None:
        """Returns the response to a client's token, or None if the login has failed."""
        try:
            text = token.decode()
            return (
                self._plain(text) if self.mechanism == "PLAIN" else self._scram_step(text).encode()
            )
        except ValueError, ScramException:
            return None

    def _plain(self, text: str) -> bytes | None:
        acting_as, self.user, password = text.split("\0")
        has_password = self._users.has_password(self.user, password)
        self.is_complete = has_password and acting_as in ("", self.user)
        return b"" if self.is_complete else None

    def _scram_step(self, text: str) -> str:
        """Answers the client's first or final SCRAM message, and notes whether the login succeeded."""
        # Limit the sizes of the message and of the user name ("n=...") first. The library checks a
        # name one character at a time, and would take half a second for 16 KiB. It sees the name
        # unescaped and normalized, so that form is measured.
        SCRAM_MESSAGE.check(len(text.encode()))
        names = (part[2:] for part in text.split(",") if part.startswith("n="))
        unescaped = "".join(names).replace("=2C", ",").replace("=3D", "=")
        SCRAM_LOGIN_NAME.check(len(unicodedata.normalize("NFKC", unescaped)))
        if self._scram is None:  # This is the first message.
            self._scram = ScramMechanism(self.mechanism).make_server(self._verifier)
            self._scram.set_client_first(text)
            return str(self._scram.get_server_first())
        self._scram.set_client_final(text)
        final = str(self._scram.get_server_final())
        self.is_complete = final.startswith("v=")  # The server's signature, rather than an error.
        return final

    def _verifier(self, name: str) -> tuple[bytes, bytes, bytes, int]:
        self.user = name
        key = (name, self.mechanism)
        credential = self._users.verifier(*key) or self._stored(*key) or self._users.decoy(*key)
        return credential.salt, credential.stored_key, credential.server_key, credential.iterations


async def log_in(
    request: Callable[[ApiKey, int, Mapping[str, Any]], Awaitable[Any]],
    mechanism: str,
    name: str,
    password: str,
) -> int:
    """Authenticates a connection to another broker; returns the session's lifetime in ms, or 0.

    Raises:
        LoginRefusedError: Either side rejected the other.
    """
    failure = LoginRefusedError(
        f"{mechanism} authentication as {name!r} failed; give all brokers the same mechanisms and users"
    )

    async def send(token: str) -> Any:
        response = await request(ApiKey.SASL_AUTHENTICATE, 2, {"auth_bytes": token.encode()})
        if response.error_code:
            raise failure
        return response

    if (await request(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": mechanism})).error_code:
        raise failure
    if mechanism == "PLAIN":
        accepted = await send(f"\0{name}\0{password}")
        return millis(accepted.session_lifetime)
    try:
        client = ScramClient([mechanism], name, password)
        first = await send(client.get_client_first())
        client.set_server_first(first.auth_bytes.decode())
        last = await send(client.get_client_final())
        client.set_server_final(last.auth_bytes.decode())
    except ValueError, ScramException:
        raise failure from None
    return millis(last.session_lifetime)
