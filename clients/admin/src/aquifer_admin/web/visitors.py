"""Authenticates visitors of a secured cluster's console by a viewer's or an operator's token."""

import hashlib
import hmac
import secrets
import time
from collections import OrderedDict
from pathlib import Path
from typing import Final

from aquifer_core.bounds.console import CONSOLE_SIGN_IN_TIME, CONSOLE_SIGN_INS
from aquifer_core.errors import AquiferError, ErrorReason, UnavailableError
from aquifer_rpc.auth.tokens import TOKEN, shared_token_file
from aquifer_rpc.request_context import despite_outdated_database, untraced

from aquifer_admin.services.metadata import Metadata

_RECHECK_S: Final = 5.0
"""As often as the services read their identities."""
_CHECK_DEADLINE_S: Final = 2.0
_REFUSALS: Final = (ErrorReason.UNAUTHENTICATED, ErrorReason.PERMISSION_DENIED)


class Visitors:
    """Checks tokens, and keeps sign-ins in memory, so that no cookie holds a token."""

    def __init__(self, metadata: Metadata, token_file: Path) -> None:
        """Raises `InvalidConfigurationError` unless the file holds a token."""
        self._metadata = metadata
        self._console_token = shared_token_file(token_file, _RECHECK_S)
        # By the digest of a token, when it was last accepted.
        self._accepted_at_s: OrderedDict[bytes, float] = OrderedDict()
        # By the digest of a cookie, its token and the time when the sign-in ends.
        self._sign_ins: OrderedDict[bytes, tuple[str, float]] = OrderedDict()
        # Whether the metadata service has been seen to refuse an unknown token.
        self._is_enforcing = False

    async def accepts(self, token: str) -> bool:
        """Whether `token` is the console's own, or one that the metadata service accepts as a viewer's.

        An accepted token is checked again after `_RECHECK_S`. It stays valid while the service is
        down.

        Raises:
            UnavailableError: the token is new, and the metadata service cannot be asked.
        """
        if not TOKEN.fullmatch(token):
            return False
        if hmac.compare_digest(f"Bearer {token}", self._console_token.header()[1]):
            return True
        key = _digest(token)
        accepted_at_s = self._accepted_at_s.get(key)
        if accepted_at_s is not None and time.monotonic() - accepted_at_s < _RECHECK_S:
            return True
        try:
            is_accepted = await self._may_view(token) and await self._checks_tokens()
        except AquiferError as error:
            if key not in self._accepted_at_s:
                # The message omits the cause, which would show addresses to a stranger.
                raise UnavailableError(
                    "The metadata service does not answer, so this token cannot be checked."
                    " Until it is back, use the token that the console was started with."
                ) from error
            is_accepted = True
        if is_accepted:
            _remember(self._accepted_at_s, key, time.monotonic())
        else:
            self._accepted_at_s.pop(key, None)
        return is_accepted

    def sign_in(self, token: str) -> str:
        """Starts a sign-in for an accepted token, and returns the value of the cookie that stands for it."""
        cookie = secrets.token_urlsafe(32)
        ends_s = time.monotonic() + CONSOLE_SIGN_IN_TIME.most * 3600
        _remember(self._sign_ins, _digest(cookie), (token, ends_s))
        return cookie

    def token_of(self, cookie: str) -> str | None:
        """Returns the token that a cookie stands for; None unless its sign-in is current."""
        token, ends_s = self._sign_ins.get(_digest(cookie), (None, 0.0))
        return token if time.monotonic() < ends_s else None

    def sign_out(self, cookie: str) -> None:
        """Ends a sign-in. Idempotent."""
        self._sign_ins.pop(_digest(cookie), None)

    async def _checks_tokens(self) -> bool:
        """Whether the metadata service refuses unknown tokens, which is tested with a random one.

        A service with TLS but no identities accepts every token, so its acceptance proves nothing.
        """
        if not self._is_enforcing:
            self._is_enforcing = not await self._may_view(secrets.token_hex(32))
        return self._is_enforcing

    async def _may_view(self, token: str) -> bool:
        """Asks the metadata service whether `token` has a viewer's rights. Failures other than a
        refusal are raised.
        """
        try:
            with untraced(), despite_outdated_database():
                await self._metadata.check_viewer(token, _CHECK_DEADLINE_S)
        except AquiferError as error:
            if error.reason in _REFUSALS:
                return False
            raise
        return True


def _digest(secret: str) -> bytes:
    return hashlib.sha256(secret.encode(errors="replace")).digest()


def _remember[V](known: OrderedDict[bytes, V], key: bytes, value: V) -> None:
    known[key] = value
    known.move_to_end(key)
    if len(known) > CONSOLE_SIGN_INS.most:
        known.popitem(last=False)
