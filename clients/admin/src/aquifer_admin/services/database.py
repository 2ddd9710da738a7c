"""What a replica of the metadata service reports about its database."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from aquifer.metadata.v1 import database_service_pb2 as pb


class Basis(StrEnum):
    """Why commits are known to survive the loss of the database's machine, from the weakest reason to the strongest."""

    NEITHER = "neither"
    STATED = "stated"
    STANDBY = "standby"

    @property
    def strength(self) -> int:
        """Its place in that order."""
        return list(Basis).index(self)


_BASES: Final = {
    pb.DURABILITY_BASIS_NEITHER: Basis.NEITHER,
    pb.DURABILITY_BASIS_STATED: Basis.STATED,
    pb.DURABILITY_BASIS_STANDBY: Basis.STANDBY,
}
_TEXTS: Final = {
    Basis.NEITHER: "A synchronous standby or the operator's statement would protect the database's commits."
    " It has neither, so acknowledgements wait for the bucket.",
    Basis.STATED: "The database's commits count as protected by the operator's statement.",
    Basis.STANDBY: "The database's commits are protected by a synchronous standby.",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Durability:
    """The basis, and a sentence on the standbys that may be promoted, if there is one."""

    basis: Basis
    failover: str | None

    @property
    def text(self) -> str:
        """Both, in whole sentences."""
        return " ".join(filter(None, [_TEXTS[self.basis], self.failover]))


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseState:
    """The fields of `DescribeDatabaseResponse`. `durability` is None if the replica does not say."""

    error: str
    blockage: str
    warnings: Sequence[str]
    watch_refusal: str
    durability: Durability | None
    manifest_overdue_s: float


def database_state(response: pb.DescribeDatabaseResponse) -> DatabaseState:
    """Converts the response."""
    basis, failover = _BASES.get(response.durability_basis), response.failover_advice or None
    return DatabaseState(
        error=response.error,
        blockage=response.blockage,
        warnings=response.warnings,
        watch_refusal=response.watch_refusal,
        durability=Durability(basis=basis, failover=failover) if basis else None,
        manifest_overdue_s=response.manifest_overdue_s,
    )
