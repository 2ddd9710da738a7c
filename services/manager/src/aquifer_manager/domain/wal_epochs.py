"""Deletes the WAL files and mirror objects of coordinated topics, a whole epoch at a time (rule J6)."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.journal.store import EpochUse, JournalMirror

_FILES_PER_REQUEST: Final = 500


class ListedFiles(Protocol):
    """The WAL files of one namespace."""

    async def scan(self) -> Sequence[WalFile]:
        """Lists them."""

    async def delete(self, files: Sequence[WalFileId]) -> None:
        """Deletes some. Idempotent."""


class EpochCollector:
    """Needs no record of the files, so it also finds those that were never committed."""

    def __init__(
        self,
        read_use: Callable[[], Awaitable[EpochUse | None]],
        files_of: Callable[[str], ListedFiles],
        mirror_of: Callable[[str], JournalMirror],
    ) -> None:
        self._read_use = read_use
        self._files_of = files_of
        self._mirror_of = mirror_of
        self._collected: EpochUse | None = None

    async def collect(self) -> None:
        """One pass, unless nothing has changed since the last."""
        use = await self._read_use()
        if use is None or use == self._collected:
            return
        store = self._files_of(wal_namespace(use.cluster_id))
        files = [each.id for each in await store.scan() if use.is_free(each.id.epoch)]
        for start in range(0, len(files), _FILES_PER_REQUEST):
            await store.delete(files[start : start + _FILES_PER_REQUEST])
        mirror = self._mirror_of(use.cluster_id)
        await mirror.delete(
            [each for each in await mirror.objects() if use.is_free(each.wal_epoch)]
        )
        self._collected = use
