"""The log of a read replica's partition: a tail without records, after the source's tiered ones."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.ports import Clock
from aquifer_core.producers.state import ProducerState

from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.tail.log import Tail
from aquifer_broker.log.values import FetchIsolation, LogRead

_CONFIG: Final = LogConfig(remote_storage_enable=True)


class TieredEnd(NamedTuple):
    """The end of the source's tiered records.

    `stable_offset` is the start of the first transaction that is open there, or else `offset`.
    """

    offset: int
    stable_offset: int
    lineage: Sequence[LeaderEpochEntry]


class _OpenTransactions(ProducerState):
    """A producer state that knows only the last stable offset, which is all that a reader needs."""

    def __init__(self, end: TieredEnd) -> None:
        super().__init__(end.offset)
        self._stable_offset = end.stable_offset

    @property
    def first_unstable_offset(self) -> int:
        return self._stable_offset


class RemoteOnlyLog(Tail):
    """A log whose records are all remote. Its offsets come from `follow`, and may also go back."""

    def __init__(self, topic_id_partition: TopicIdPartition, clock: Clock) -> None:
        super().__init__(topic_id_partition, _CONFIG, clock, lambda _: None)

    def follow(self, start_offset: int, end: TieredEnd) -> None:
        """Adopts the source's offsets. If the start has passed the end, the log is empty at the start."""
        offset = max(start_offset, end.offset)
        self._state.highest_offset_in_remote_storage = offset - 1
        self._restart(offset, start_offset, _OpenTransactions(end), end.lineage)

    async def read(
        self,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        isolation: FetchIsolation = FetchIsolation.HIGH_WATERMARK,
    ) -> LogRead:
        """Reads as any tail does, but treats an offset beyond the log end as the log end.

        Such an offset is not out of range here, because only `SourceLog` can tell whether the
        source cluster has it.
        """
        offset = min(fetch_offset, self.log_end_offset)
        return await super().read(
            offset, max_bytes, min_one_batch=min_one_batch, isolation=isolation
        )
