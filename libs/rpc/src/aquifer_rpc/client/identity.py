"""The identity that a process learns from its metadata service, and presents to every other."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf
from typing import Final

from aquifer_core.cluster_metadata.identity import IDENTITY_HEADER
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_HEADER
from aquifer_core.errors import AquiferError, ErrorReason

from aquifer_rpc.request_context import is_recovering

_REFUSAL_S: Final = 15.0
_CURRENT: Final[ContextVar["ClusterIdentity | None"]] = ContextVar("aquifer_identity", default=None)


class ClusterIdentity:
    """See `IDENTITY_HEADER`.

    Attributes:
        text: Empty until the metadata service has responded, and with one of an earlier release.
        role_headers: Added to every request.
    """

    def __init__(self, *, as_replica: bool = False) -> None:
        """With `as_replica` it is the identity of a read replica's source, whose services are asked to treat the caller as one."""
        self.text = ""
        self.role_headers = ((READ_REPLICA_HEADER, "true"),) if as_replica else ()
        self._refusal = ""
        self._refused_s = -inf

    @staticmethod
    def current() -> "ClusterIdentity | None":
        """The one whose `presented` block is running."""
        return _CURRENT.get()

    @contextmanager
    def presented(self) -> Iterator[None]:
        """Gives it to every channel that is opened in the block, including those of plugins."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)

    @property
    def refusal(self) -> str:
        """Why a service has refused it in the last seconds; usually empty."""
        return self._refusal if time.monotonic() - self._refused_s < _REFUSAL_S else ""

    def headers(self) -> tuple[tuple[str, str], ...]:
        """What to add to a request. A rebuild adds nothing, because it changes the identity; the owner record guards it."""
        return ((IDENTITY_HEADER, self.text),) if self.text and not is_recovering() else ()

    def learn(self, text: str) -> None:
        """Takes what a response of the metadata service says, if anything."""
        self.text = text or self.text

    def failed(self, error: AquiferError) -> None:
        """Takes the error of a call."""
        if error.reason is ErrorReason.CLUSTER_MISMATCH:
            self._refusal, self._refused_s = error.message, time.monotonic()
