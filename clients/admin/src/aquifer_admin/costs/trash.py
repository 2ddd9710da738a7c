"""What the trash adds to the bill of the bucket."""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from aquifer_core.errors import AquiferError

from aquifer_admin.costs.prices import GIB, Prices
from aquifer_admin.services.connection import Session
from aquifer_admin.trash.contents import read_trash


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashCost:
    """What the topics of one name have in the trash, and what that much costs a month."""

    topic: str
    segments: int
    store_bytes: int
    store_cost: float


async def read_trash_costs(
    session: Session, prices: Prices, only: Collection[str] | None = None
) -> list[TrashCost] | None:
    """Prices the trash by topic name, the largest first. Returns None if it cannot be read, which leaves the other costs valid."""
    try:
        trash = await read_trash(session)
    except AquiferError:
        return None
    segments: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for topic in trash.topics:
        segments[topic.topic] += topic.segments
        sizes[topic.topic] += topic.size_bytes + topic.wal_bytes
    for row in (row for row in trash.segments if row.is_own):
        segments[row.topic] += row.segments
        sizes[row.topic] += row.stored_bytes
    return [
        TrashCost(
            topic=name,
            segments=segments[name],
            store_bytes=size_bytes,
            store_cost=size_bytes / GIB * prices.store_per_gib_month,
        )
        for name, size_bytes in sizes.most_common()
        if size_bytes and (only is None or name in only)
    ]
