"""Describes the batches of a WAL file, so that their records need not leave the storage service."""

from contextlib import suppress

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import make_placeholder

from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.domain.wal.keys import WalAddress


async def read_placeholders(
    files: WalFiles, address: WalAddress
) -> list[tuple[TopicIdPartition, bytes]]:
    """Returns a pair for each section of a WAL file: its partition, and its batches' placeholders.

    A section has one partition's batches. Its placeholders are concatenated, and are empty bytes if
    the section is corrupt.

    Raises:
        RemoteResourceNotFoundError: The file does not exist.
        CorruptDataError: Its footer is corrupt.
    """
    footer, corrupt = await files.describe(address, verify=True)
    size = sum(section.size for section in footer.sections)
    # One corrupt section would fail a read of the whole file, so the others are then read singly.
    whole = None if corrupt else memoryview(await files.read(address, 0, size))
    sections = []
    for section in footer.sections:
        placeholders = b""
        if section.partition not in corrupt:
            data = (
                await files.read(address, section.position, section.size)
                if whole is None
                else whole[section.position : section.position + section.size]
            )
            with suppress(CorruptDataError):
                placeholders = _placeholders(data, address.file, section.position)
        sections.append((section.partition, placeholders))
    return sections


def _placeholders(section: Buffer, file: WalFileId, start: int) -> bytes:
    placeholders, position = [], start
    for batch in iter_batches(section):
        placeholders.append(make_placeholder(batch, file, position).data)
        position += batch.size_bytes
    return b"".join(placeholders) if position == start + len(section) else b""
