"""What a channel tells its service about the caller's database, and learns about it."""

from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """See the arguments of `connect`."""

    witness: DatabaseWitness | None = None
    identity: ClusterIdentity | None = None
    is_source: bool = False

    def headers(self) -> tuple[tuple[str, str], ...]:
        """What to add to a request. The source gets no identity: there a position tells a rollback from a rebuild."""
        role = self.identity.role_headers if self.identity else ()
        holder = self.witness if self.is_source else self.identity
        return (*role, *holder.headers()) if holder else role

    async def observe(self, position: str, identity: str) -> None:
        """Takes what a response of the source says."""
        if self.identity is not None:
            self.identity.learn(identity)
        if self.witness is not None:
            await self.witness.observe(position)

    def failed(self, error: AquiferError) -> None:
        """Takes the error of a call."""
        for check in (self.witness, self.identity):
            if check is not None:
                check.failed(error)
