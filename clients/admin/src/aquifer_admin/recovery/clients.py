"""The clients through which a recovery reads and writes."""

from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol, Self

from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalSection
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.store import JournalMirror, JournalStore

from aquifer_admin.recovery.replica_logs import Lineages, ReadLineages, read_lineages
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage


class StoredFiles(Protocol):
    """The WAL files of one namespace."""

    def stream(self) -> AsyncGenerator[WalFile]:
        """Lists the files, without their partitions."""

    async def scan(self) -> Sequence[WalFile]:
        """Returns all that `stream` yields."""

    async def partitions(self, file: WalFileId) -> Sequence[TopicIdPartition]:
        """The partitions in a file's footer."""

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        """Exactly `size` bytes of a file's batches."""

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        """Stores a file. Idempotent."""


async def _no_lineages(_: object) -> Lineages:
    return {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Clients:
    """The services that a recovery uses. `mirror_of` takes a cluster id, and `files_of` a WAL namespace."""

    metadata: Metadata
    storage: Storage
    journal: JournalStore
    mirror_of: Callable[[str], JournalMirror]
    files_of: Callable[[str], StoredFiles]
    lineages: ReadLineages = _no_lineages

    @classmethod
    def of(cls, session: Session) -> Self:
        """Returns the clients of a session's services."""
        metadata, storage = session.metadata, session.storage
        return cls(
            metadata=metadata,
            storage=storage,
            journal=GrpcJournalStore(metadata.channel),
            mirror_of=partial(GrpcJournalMirror, storage.channel),
            files_of=partial(GrpcWalStore, storage.channel),
            lineages=partial(read_lineages, session),
        )
