"""What the trash adds to the bill of the bucket."""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_admin.costs.prices import GIB, Prices
from aquifer_admin.services.connection import Session
from aquifer_admin.trash.contents import read_trash


@dataclass(frozen=True, slots=True)
class TrashCost:
    """What the topics of one name have in the trash, and what that much costs a month."""

    topic: str
    segments: int
    store_bytes: int
    store_cost: float


async def read_trash_costs(
    session: Session, prices: Prices, only: Collection[str] | None = None
) -> list[TrashCost] | None:
    """Returns the monthly cost of this cluster's trash for each topic name, the largest first.

    `only` limits the names. Returns None if the trash cannot be read, so that the other costs can
    still be shown.
    """
    try:
        trash = await read_trash(session)
    except AquiferError:
        return None
    segments, sizes = Counter[str](), Counter[str]()
    for part in (each for each in trash.own_parts if only is None or each.topic in only):
        segments[part.topic] += part.segments
        sizes[part.topic] += part.stored_bytes
    price = prices.store_per_gib_month
    largest = ((name, size) for name, size in sizes.most_common() if size)
    return [TrashCost(name, segments[name], size, size / GIB * price) for name, size in largest]
