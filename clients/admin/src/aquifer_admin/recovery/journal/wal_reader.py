"""Reads the WAL files whose batches may be missing from the journal's mirror in the bucket."""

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
    """Returns WAL files sorted by the time at which the store received them.

    The files of one broker process keep the order in which the process filled them. Its uploads
    overlap and can finish out of order, so a file counts as no older than the process's previous
    file.

    A file whose upload was repeated is stored under two names with the same `original`. Both names
    get the earlier time.
    """
    timed_files = []
    previous_writer, previous_original, arrival_ms = None, None, 0
    for file in sorted(
        files, key=lambda file: (writer_of(file.id), file.id.original, file.created_ms)
    ):
        if file.id.original != previous_original:
            arrival_ms = max(
                arrival_ms if writer_of(file.id) == previous_writer else 0, file.created_ms
            )
        previous_writer, previous_original = writer_of(file.id), file.id.original
        timed_files.append((arrival_ms, file))
    return [file for _, file in sorted(timed_files, key=lambda pair: pair[0])]


async def read_sections(
    storage: Storage, cluster_id: str, file: WalFile, damage: list[str]
) -> Sequence[pb.SectionBatches]:
    """Returns a WAL file's sections, each with the placeholders of one partition's batches.

    If the file is missing or corrupt, appends the reason to `damage` and returns no sections.
    """
    listing = storage.list_wal_batches.within(max(storage.timeout_s, _MIN_TIMEOUT_S))
    try:
        pages = await listing(cluster_id=cluster_id, name=str(file.id))
    except (CorruptDataError, RemoteResourceNotFoundError) as error:
        damage.append(error.message)
        return ()
    return [section for page in pages for section in page.sections]
