"""The store of ACLs, SCRAM credentials and client quotas."""

from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.access import AccessStore


class AccessSummary(NamedTuple):
    """Whether access is suspended, and the numbers of ACLs and credentials."""

    suspended: bool
    acls: int
    credentials: int


class ManagedAccessStore(AccessStore, Protocol):
    """An `AccessStore` with the operations that only operators use."""

    async def describe(self) -> AccessSummary:
        """Summarizes the state."""

    async def confirm(self) -> None:
        """Ends a suspension. Raises `PreconditionError` if the database must be rebuilt first."""
