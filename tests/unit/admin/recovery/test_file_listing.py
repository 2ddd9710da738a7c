"""The listing of WAL files that a rebuild keeps on disk."""

from contextlib import closing

from aquifer_admin.recovery.journal.file_listing import FileListing
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId

FILES = [
    WalFile(id=WalFileId(epoch, 1, 2**40, sequence), size_bytes=epoch, created_ms=5)
    for epoch in (3, 4, 9)
    for sequence in (0, 2**63 - 1)
]


async def test_it_has_each_file_once():
    async def listed():
        for file in FILES[::-1] * 2:
            yield file

    with closing(FileListing()) as files:
        assert (files.newest_epoch, len(files)) == (0, 0)
        await files.add(listed())
        assert dict(files) == {file.id: file for file in FILES}
        assert (files.newest_epoch, files.above(4)) == (9, FILES[4:])
        assert FILES[0].id._replace(sequence=1) not in files
