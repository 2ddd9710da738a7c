"""Reads the WAL files whose batches the mirror may lack."""

from collections.abc import Iterable, Sequence
from typing import Final

from aquifer.storage.v1 import journal_mirror_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError

from aquifer_admin.services.peer import Storage

_MIN_TIMEOUT_S: Final = 120.0


def writer_of(file: WalFileId) -> tuple[int, int]:
    """Identifies the broker process that wrote a file."""
    return file.broker_id, file.broker_epoch


def in_order_of_arrival(files: Iterable[WalFile]) -> list[WalFile]:
    """Sorts files by the store's clock.

    One broker's uploads overlap, so its files keep the order in which it filled them.

    A file that was stored under both of its names has arrived with the earlier one.
    """
    placed = []
    writer, original, time_ms = None, None, 0
    for file in sorted(
        files, key=lambda file: (writer_of(file.id), file.id.original, file.created_ms)
    ):
        if file.id.original != original:
            time_ms = max(time_ms if writer_of(file.id) == writer else 0, file.created_ms)
        writer, original = writer_of(file.id), file.id.original
        placed.append((time_ms, file))
    return [file for _, file in sorted(placed, key=lambda pair: pair[0])]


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
    return [section for page in pages for section in page.sections]
