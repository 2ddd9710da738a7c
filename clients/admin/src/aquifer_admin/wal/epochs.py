"""The WAL files of coordinated topics by WAL epoch, and what prevents each epoch's deletion.

A partition *keeps*, or pins, all files of the epochs that it still needs.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.cluster_metadata.wal import PinReason, WalFile
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.journal.store import Shards
from aquifer_rpc.convert.wal import file_from_pb

from aquifer_admin.services.connection import Session
from aquifer_admin.wal.journal import LISTING_TIMEOUT_S
from aquifer_admin.wal.pins import Pin, pin_from_pb, read_pins

PINNED: Final = "pinned"
DELETABLE: Final = "deletable"


@dataclass(slots=True, kw_only=True)
class Epoch:
    """The stored files of one WAL epoch, and the partitions that keep them all.

    Attributes:
        unpinned_reason: What the epoch's deletion waits for once no partition keeps it.
    """

    number: int
    unpinned_reason: str
    files: list[WalFile] = field(default_factory=list)
    pinned_by: list[str] = field(default_factory=list)

    @property
    def reason(self) -> str:
        """Why the epoch is still stored: `pinned`, `grace_period`, `no_coordinator` or `deletable`."""
        return PINNED if self.pinned_by else self.unpinned_reason

    @property
    def size_bytes(self) -> int:
        """The size of all its files."""
        return sum(file.size_bytes for file in self.files)

    def oldest_age_ms(self, now_ms: int) -> int:
        """The age of its first file."""
        return max(0, now_ms - min(file.created_ms for file in self.files))


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatedWal:
    """The epochs, oldest first, and the partitions that keep them."""

    epochs: Sequence[Epoch] = ()
    pins: Sequence[Pin] = ()


async def read_coordinated_wal(session: Session) -> CoordinatedWal:
    """Groups the WAL files in the store by epoch, and finds the partitions that pin each epoch.

    The store is not listed if the cluster has never had a coordinated topic.
    """
    shards = await session.metadata.shards()
    if not shards.shards:
        return CoordinatedWal()
    epochs: dict[int, Epoch] = {}
    for file in await _stored_files(session, shards.cluster_id):
        if (number := file.id.epoch) not in epochs:
            epochs[number] = Epoch(number=number, unpinned_reason=_unpinned_reason(shards, number))
        epochs[number].files.append(file)
    sorted_numbers = list(epochs)  # The files came sorted by epoch.
    pins = []
    for pin in await read_pins(session):
        # A pin names inclusive spans of epochs, of which only some may have files.
        pinned_numbers: set[int] = set()
        for span in pin.epochs:
            start = bisect_left(sorted_numbers, span.first)
            end = bisect_right(sorted_numbers, span.last)
            pinned_numbers.update(sorted_numbers[start:end])
        where = pin.topic_id_partition
        for number in pinned_numbers:
            epochs[number].pinned_by.append(f"{where.topic or where.topic_id}-{where.partition}")
        file_count = sum(len(epochs[number].files) for number in pinned_numbers)
        pins.append(pin_from_pb(pin, file_count))
    return CoordinatedWal(epochs=list(epochs.values()), pins=pins)


async def _stored_files(session: Session, cluster_id: str) -> list[WalFile]:
    scan = session.storage.scan_wal_files.within(LISTING_TIMEOUT_S)
    async with scan.open(cluster_id=wal_namespace(cluster_id)) as responses:
        files = [file_from_pb(response.file) async for response in responses]
    return sorted(files, key=lambda file: file.id)


def _unpinned_reason(shards: Shards, wal_epoch: int) -> str:
    """Returns why an epoch that no partition pins is still stored.

    The epoch is deletable once every shard's floor has reached it. A shard's floor rises only while
    a coordinator owns the shard.
    """
    behind = [shard for shard in shards.shards if shard.floor < wal_epoch]
    if not behind:
        return DELETABLE
    return (
        PinReason.GRACE_PERIOD if all(shard.owner for shard in behind) else PinReason.NO_COORDINATOR
    )
