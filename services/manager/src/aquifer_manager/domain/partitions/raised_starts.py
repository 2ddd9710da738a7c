"""Records the log starts that DeleteRecords has raised, so that read replicas stop serving the deleted records."""

from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import StaleLeaderEpochError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager

_CONCURRENT_WRITES: Final = 8


class RaisedStarts:
    """The log starts that metadata does not have yet.

    Unlike the expiration task, this needs no broker and ignores pauses: it deletes nothing.

    Attributes:
        on_pending: Asks the owner to run `record` soon.
    """

    def __init__(self, metadata: RemoteLogMetadataManager) -> None:
        self.on_pending: Callable[[], None] = lambda: None
        self._metadata = metadata
        # By partition: the leader epoch, and the log start to record.
        self._pending: dict[TopicIdPartition, tuple[int, int]] = {}

    def add(self, tip: TopicIdPartition, leader_epoch: int, offset: int) -> None:
        """Notes the log start of a leader, and returns at once."""
        self._pending[tip] = max((leader_epoch, offset), self._pending.get(tip, (-1, -1)))
        self.on_pending()

    async def record(self) -> None:
        """Writes the pending log starts.

        Raises:
            AquiferError: Metadata has not taken one. It stays pending, behind the others.
        """
        while some := list(islice(self._pending, _CONCURRENT_WRITES)):
            await gather_all(map(self._record, some))

    async def _record(self, tip: TopicIdPartition) -> None:
        """Writes a partition's pending log start to metadata. After a failure, it is pending again."""
        leader_epoch, offset = start = self._pending.pop(tip)
        try:
            # A replaced leader's log start is dropped, because its successor may have another.
            with suppress(StaleLeaderEpochError):
                await self._metadata.update_earliest_log_offset(tip, offset, leader_epoch)
        except BaseException:
            self._pending.setdefault(tip, start)
            raise
