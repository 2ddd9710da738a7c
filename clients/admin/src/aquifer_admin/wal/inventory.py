"""The WAL files of leader-based and coordinated topics in one listing.

The *catalog* is the metadata service's record of the leader-based topics' files. The files of
coordinated topics are listed from the store.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import islice

from aquifer_core.runtime.clock import SystemClock

from aquifer_admin.services.connection import Session
from aquifer_admin.wal.epochs import Epoch, read_coordinated_wal
from aquifer_admin.wal.files import recorded_files
from aquifer_admin.wal.pins import Pin, leader_pins


@dataclass(frozen=True, slots=True, kw_only=True)
class WalSummary:
    """Totals of all files, and the state of their deletion in the catalog."""

    file_count: int
    size_bytes: int
    oldest_age_ms: int | None
    epoch: int
    floor: int
    suspended: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedFile:
    """A file, and the names of the partitions that keep it."""

    file: str
    diskless_mode: str
    size_bytes: int
    age_ms: int
    pinned_by: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """The WAL at `now_ms`. Only coordinated topics have `epochs`."""

    now_ms: int
    summary: WalSummary
    pins: Sequence[Pin]
    files: Sequence[ListedFile]
    epochs: Sequence[Epoch]


async def read_inventory(session: Session, limit: int) -> Inventory:
    """Returns the oldest `limit` WAL files of both kinds of topic, with a summary of all files.

    A `limit` of 0 means all files.
    """
    catalog = await session.metadata.describe_wal()
    coordinated = await read_coordinated_wal(session)
    pins = [*await leader_pins(session), *coordinated.pins]
    epochs, now_ms = coordinated.epochs, SystemClock().now_ms()
    ages = [epoch.oldest_age_ms(now_ms) for epoch in epochs]
    if catalog.files:
        ages.append(catalog.oldest_age_ms)
    summary = WalSummary(
        file_count=catalog.files + sum(len(epoch.files) for epoch in epochs),
        size_bytes=catalog.size_bytes + sum(epoch.size_bytes for epoch in epochs),
        oldest_age_ms=max(ages, default=None),
        epoch=catalog.epoch,
        floor=catalog.floor,
        suspended=catalog.suspended,
    )
    # Both sequences have (file, diskless mode, names of the pinning partitions), oldest first.
    leader_based_files = (
        (file, "leader", [f"{where.topic}-{where.partition}" for where in file.partitions])
        for file in await recorded_files(session, limit)
    )
    coordinated_files = (
        (file, "coordinator", epoch.pinned_by) for epoch in epochs for file in epoch.files
    )
    by_epoch = merge(leader_based_files, coordinated_files, key=lambda entry: entry[0].id.epoch)
    oldest = islice(by_epoch, limit or None)
    files = [
        ListedFile(
            file=str(file.id),
            diskless_mode=mode,
            size_bytes=file.size_bytes,
            age_ms=max(0, now_ms - file.created_ms),
            pinned_by=pinned_by,
        )
        for file, mode, pinned_by in oldest
    ]
    return Inventory(now_ms=now_ms, summary=summary, pins=pins, files=files, epochs=epochs)
