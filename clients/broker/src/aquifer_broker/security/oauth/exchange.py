"""The server's side of SASL OAUTHBEARER (RFC 7628)."""

import math
import re
from typing import Final

from aquifer_core.errors import InvalidRequestError

from aquifer_broker.config.keys.oauth_keys import OAUTHBEARER
from aquifer_broker.security.oauth.tokens import TokenRefusedError, TokenValidator

_FIRST_MESSAGE: Final = re.compile(
    rb"n,(?:a=(?P<acting_as>[^,\x00]+))?,\x01(?P<pairs>(?:[A-Za-z]+=[ -~\t\r\n]+\x01)*)\x01"
)
_CREDENTIALS: Final = re.compile(rb"(?:^|\x01)auth=(?i:bearer) +([\w.~+/-]+=*)\x01")
_REFUSAL: Final = b'{"status":"invalid_token"}'


class BearerExchange:
    """An `Authentication` by a token. Extensions (KIP-342) are ignored, as by Kafka's validator.

    The RFC answers a refused token with a challenge, and fails only after the client's reply.
    """

    mechanism = OAUTHBEARER

    def __init__(self, validator: TokenValidator, *, is_raw: bool) -> None:
        self.is_raw = is_raw
        self.user = ""
        self.is_complete = False
        self.expires_s = math.inf
        self.refusal: str | None = None
        self._validator = validator

    async def step(self, token: bytes) -> bytes | None:
        """Validates the bearer token in a client's first message.

        Returns an empty response on success, the RFC's error challenge for a refused token, and
        None for the client's reply to that challenge.

        Raises:
            InvalidRequestError: The message is malformed, or asks to act as another user.
        """
        if self.refusal:
            return None
        message = _FIRST_MESSAGE.fullmatch(token)
        credentials = _CREDENTIALS.search(message["pairs"]) if message else None
        if message is None or credentials is None:
            raise InvalidRequestError("the OAUTHBEARER message is malformed")
        try:
            bearer = await self._validator.validate(credentials[1].decode())
        except TokenRefusedError as error:
            self.refusal = str(error)
            return _REFUSAL
        self.user, self.expires_s = bearer.user, bearer.expires_s
        # The optional authorization id, in which "," and "=" are escaped.
        acting_as = (message["acting_as"] or b"").replace(b"=2C", b",").replace(b"=3D", b"=")
        if acting_as not in (b"", self.user.encode()):
            raise InvalidRequestError("the authorization id is not the token's user")
        self.is_complete = True
        return b""
