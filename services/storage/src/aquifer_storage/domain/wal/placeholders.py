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
    """Each section's partition and concatenated placeholders; none if the section is corrupt.

    Raises:
        RemoteResourceNotFoundError: The file does not exist.
        CorruptDataError: Its footer is corrupt.
    """
    footer, corrupt = await files.describe(address, verify=True)
    size = sum(each.size for each in footer.sections)
    whole = None if corrupt else memoryview(await files.read(address, 0, size))
    found = []
    for each in footer.sections:
        placeholders = b""
        if each.partition not in corrupt:
            data = (
                await files.read(address, each.position, each.size)
                if whole is None
                else whole[each.position : each.position + each.size]
            )
            with suppress(CorruptDataError):
                placeholders = _placeholders(data, address.file, each.position)
        found.append((each.partition, placeholders))
    return found


def _placeholders(section: Buffer, file: WalFileId, start: int) -> bytes:
    placeholders, position = [], start
    for batch in iter_batches(section):
        placeholders.append(make_placeholder(batch, file, position).data)
        position += batch.size_bytes
    return b"".join(placeholders) if position == start + len(section) else b""
