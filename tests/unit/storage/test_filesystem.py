"""Filesystem objects survive a power failure, and writes succeed during concurrent deletions."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from fixtures.faults.power_cut import PowerCut


async def test_writes_and_deletions_survive_power_failure(
    tmp_path: Path,
) -> None:
    """Directories are new as well, and a broker deletes what storage has acknowledged."""
    root = tmp_path / "store"
    with PowerCut() as cut:
        store = FilesystemObjectStore(root)
        await store.check()
        await store.create("topic/0/one.log", b"123")
        await store.put("topic/0/one.manifest", b"4")
        upload = await store.start_upload("other/1/two.log", 3)
        await upload.put_part(1, b"567")
        assert await upload.complete()
        await store.put("topic/1/three.log", b"8")
        await store.delete(["topic/0/one.manifest"])
        after = FilesystemObjectStore(cut.leave(root, tmp_path / "left"))
    assert await after.get("topic/0/one.log") == b"123"
    assert await after.get("other/1/two.log") == b"567"
    assert await after.get("topic/1/three.log") == b"8"
    assert await after.size_bytes("topic/0/one.manifest") is None
    await store.close()
    await after.close()


async def test_directory_creation_failure_is_reported(tmp_path: Path) -> None:
    """A link to a volume that is not mounted, for example."""
    (tmp_path / "topic").symlink_to(tmp_path / "unmounted")
    store = FilesystemObjectStore(tmp_path)
    with pytest.raises(RemoteStorageUnavailableError, match="topic/0"):
        await store.create("topic/0/one.log", b"1")
    await store.close()


@pytest.mark.parametrize("error", [FileExistsError, FileNotFoundError])
async def test_write_survives_concurrent_directory_removal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: type[OSError]
) -> None:
    """The errors of `mkdir` when the directory or its parent is removed concurrently."""
    store = FilesystemObjectStore(tmp_path)
    await store.check()
    make, directory, failures = Path.mkdir, tmp_path / "topic" / "0", [error("gone")] * 3

    def mkdir(path: Path, *args: Any, **options: Any) -> None:
        if path == directory and failures:
            raise failures.pop()
        make(path, *args, **options)

    monkeypatch.setattr(Path, "mkdir", mkdir)
    assert await store.create("topic/0/one.log", b"1")
    assert not failures
    assert await store.get("topic/0/one.log") == b"1"
    await store.close()


@pytest.mark.parametrize("folder", ["topic", "lost+found"])
async def test_an_unreadable_folder_of_objects_fails_the_listing(tmp_path, monkeypatch, folder):
    store = FilesystemObjectStore(tmp_path)
    await store.check()
    await store.create("topic/0/one.log", b"123")
    (tmp_path / "lost+found").mkdir()

    def scandir(path, usual=os.scandir):
        if Path(path).name == folder:
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return usual(path)

    async def keys():
        return [each.key async for each in store.list_objects("")]

    monkeypatch.setattr(os, "scandir", scandir)
    if folder == "lost+found":
        assert await keys() == ["topic/0/one.log"]
    else:
        with pytest.raises(RemoteStorageUnavailableError, match="Permission denied"):
            await keys()
