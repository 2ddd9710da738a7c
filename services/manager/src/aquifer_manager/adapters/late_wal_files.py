"""Keeps *late* WAL files from being deleted.

A late file of coordinated topics has arrived in the bucket after a rebuild that should have read
it, so its records may be in no log.
"""

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from aquifer_client.rebuild.late_files import is_late
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.channel import Channel

from aquifer_manager.domain.wal_epochs import ListedFiles


class LateWalFiles:
    """Hides late files from the listings by which `EpochCollector` deletes WAL files, and reports them."""

    def __init__(self, metadata: Channel, files_of: Callable[[str], ListedFiles]) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._files_of = files_of
        self._findings: list[Finding] = []

    def files_of(self, namespace: str) -> ListedFiles:
        """The files of a namespace that are not late."""
        return _Filtered(self._files_of(namespace), self._without_late)

    def findings(self) -> list[Finding]:
        """Returns a finding if the last listing had late files."""
        return self._findings

    async def _without_late(self, store: ListedFiles) -> AsyncGenerator[WalFile]:
        """Yields the store's files that are not late. At the end, it updates the finding about late ones."""
        rebuilds = await self._metadata.list_read_wal_files()
        late_count, example = 0, None
        async with aclosing(store.stream()) as files:
            async for file in files:
                if is_late(file.id, rebuilds):
                    late_count, example = late_count + 1, example or file.id
                else:
                    yield file
        finding = FindingCode.WAL_FILES_LATE.found(
            "WAL files",
            (
                f"{late_count:,} WAL files, such as {example}, have arrived after the rebuild, and are "
                "kept because their records may be in no log"
            ),
            "produce those records again, and then run `aquifer metadata confirm --give-up-late-files --apply`",
        )
        self._findings = [finding] if late_count else []


@dataclass(frozen=True, slots=True)
class _Filtered:
    store: ListedFiles
    listing: Callable[[ListedFiles], AsyncGenerator[WalFile]]

    def stream(self) -> AsyncGenerator[WalFile]:
        return self.listing(self.store)

    async def delete_each(self, files: Sequence[WalFileId]) -> Mapping[WalFileId, str]:
        return await self.store.delete_each(files)
