"""What a channel sends to its service about the caller's database, and learns about that database."""

from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """A channel's database witness and cluster identity. `connect` documents the fields."""

    witness: DatabaseWitness | None = None
    identity: ClusterIdentity | None = None
    is_source: bool = False

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Returns the headers for a request.

        The own metadata service gets a position, not the identity, to tell a rollback from a
        rebuild.
        """
        role = self.identity.role_headers if self.identity else ()
        holder = self.witness if self.is_source else self.identity
        return (*role, *holder.headers()) if holder else role

    async def observe(self, position: str, identity: str) -> None:
        """Records the database position and identity in a response of the own metadata service."""
        if self.identity is not None:
            self.identity.learn(identity)
        if self.witness is not None:
            await self.witness.observe(position)

    def failed(self, error: AquiferError) -> None:
        """Passes a call's error on to the witness and the identity."""
        for holder in (self.witness, self.identity):
            if holder is not None:
                holder.failed(error)
