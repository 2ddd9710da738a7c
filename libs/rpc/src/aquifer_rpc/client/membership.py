"""The headers that tie a channel's calls to the caller's metadata database, and what responses say about it."""

from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """A channel's database witness and cluster identity.

    Attributes:
        witness: Remembers the newest database position that this process has seen.
        identity: The identity of the metadata database, which other services check.
        is_source: Whether the channel leads to the process's own metadata service, from which the
            process learns the position and the identity.
    """

    witness: DatabaseWitness | None = None
    identity: ClusterIdentity | None = None
    is_source: bool = False

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Returns the headers for a request.

        The process's own metadata service gets the database position instead of the identity, so
        that the service can tell a rollback from a rebuild.
        """
        role_headers = self.identity.role_headers if self.identity else ()
        header_source = self.witness if self.is_source else self.identity
        return (*role_headers, *header_source.headers()) if header_source else role_headers

    async def observe(self, position: str, identity: str) -> None:
        """Records the database position and identity that the process's own metadata service sent."""
        if self.identity is not None:
            self.identity.learn(identity)
        if self.witness is not None:
            await self.witness.observe(position)

    def failed(self, error: AquiferError) -> None:
        """Passes a call's error on to the witness and the identity."""
        for holder in (self.witness, self.identity):
            if holder is not None:
                holder.failed(error)
