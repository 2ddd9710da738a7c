"""Reads the WAL files whose batches the mirror may lack."""

from collections.abc import Iterable, Sequence
from typing import Final

from aquifer.storage.v1 import journal_mirror_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFile
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError

from aquifer_admin.services.storage import Storage

_MIN_TIMEOUT_S: Final = 120.0


def in_order_of_arrival(files: Iterable[WalFile]) -> list[WalFile]:
    """By the store's clock, but a broker's files in the order in which it filled them. Its uploads overlap."""
    placed = []
    writer, time_ms = None, 0
    for each in sorted(files, key=lambda each: (each.id[1:3], each.id.epoch, each.id.sequence)):
        time_ms = max(time_ms if each.id[1:3] == writer else 0, each.created_ms)
        writer = each.id[1:3]
        placed.append((time_ms, each))
    return [each for _, each in sorted(placed, key=lambda pair: pair[0])]


async def read_sections(
    storage: Storage, cluster_id: str, file: WalFile, damage: list[str]
) -> Sequence[pb.SectionBatches]:
    """A file's sections. If it cannot be read there are none, and `damage` gets the reason."""
    listing = storage.list_wal_batches.within(max(storage.timeout_s, _MIN_TIMEOUT_S))
    try:
        pages = await listing(cluster_id=cluster_id, name=str(file.id))
    except (CorruptDataError, RemoteResourceNotFoundError) as error:
        damage.append(error.message)
        return ()
    return [each for page in pages for each in page.sections]
