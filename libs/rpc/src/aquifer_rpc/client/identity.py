"""The cluster identity, which a process learns from its metadata service and presents to other services."""

import time
from contextlib import AbstractContextManager
from contextvars import ContextVar
from math import inf
from typing import Final

from aquifer_core.cluster_metadata.identity import IDENTITY_HEADER
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_HEADER
from aquifer_core.errors import AquiferError, ErrorReason

from aquifer_rpc.client.peers import Peers
from aquifer_rpc.context_variables import set_within
from aquifer_rpc.request_context import is_recovering

_REFUSAL_S: Final = 15.0
_CURRENT: Final[ContextVar[ClusterIdentity | None]] = ContextVar("aquifer_identity", default=None)


class ClusterIdentity:
    """Holds the identity of the metadata database, which requests carry in `IDENTITY_HEADER`.

    Attributes:
        text: Empty until the metadata service has responded.
        role_headers: Added to every request.
        peers: Shared by the channels that present this identity.
    """

    def __init__(self, *, as_read_replica: bool = False, zone: str = "") -> None:
        """`as_read_replica` makes this the identity of a source cluster, whose services are asked
        to treat the caller as a read replica.
        """
        self.text = ""
        self.peers = Peers(zone)
        self.role_headers = ((READ_REPLICA_HEADER, "true"),) if as_read_replica else ()
        self._refusal = ""
        self._refused_s = -inf

    @staticmethod
    def current() -> ClusterIdentity | None:
        """Returns the identity whose `presented` block is running."""
        return _CURRENT.get()

    def presented(self) -> AbstractContextManager[None]:
        """Gives this identity to every channel that is opened in the block, including those of plugins."""
        return set_within(_CURRENT, self)

    @property
    def refusal(self) -> str:
        """The message with which a service refused this identity in the last `_REFUSAL_S`, or ""."""
        return self._refusal if time.monotonic() - self._refused_s < _REFUSAL_S else ""

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Returns the identity header for a request, if the identity is known.

        A rebuild sends no header, because it changes the identity. The owner record guards a
        rebuild instead.
        """
        return ((IDENTITY_HEADER, self.text),) if self.text and not is_recovering() else ()

    def learn(self, text: str) -> None:
        """Records the identity in a response of the metadata service, if it has one."""
        self.text = text or self.text

    def failed(self, error: AquiferError) -> None:
        """Remembers a call's error if it is a refusal of this identity."""
        if error.reason is ErrorReason.CLUSTER_MISMATCH:
            self._refusal, self._refused_s = error.message, time.monotonic()
