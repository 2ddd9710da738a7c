"""Sends leaders' ISR changes to the metadata service in batches (Kafka's AlterPartitionManager)."""

from collections.abc import Callable
from itertools import islice
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import IsrChange, PartitionResult
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata

_BATCH_SIZE: Final = 1_000


class _Pending(NamedTuple):
    change: IsrChange
    on_result: Callable[[PartitionResult], None]


class IsrUpdater:
    """Keeps one request in flight; changes submitted meanwhile form the next. The owner enters `loop`."""

    def __init__(self, metadata: ClusterMetadata) -> None:
        self._metadata = metadata
        self._pending: dict[tuple[KafkaUuid, int], _Pending] = {}
        self.loop = SupervisedLoop("isr updates", self._send, interval_s=60.0, backoff_max_s=1.0)

    def submit(self, change: IsrChange, on_result: Callable[[PartitionResult], None]) -> None:
        """Queues a change, superseding an earlier one of the same partition.

        A failed request may have been applied, so it is retried until the result is definite.
        """
        self._pending[change.topic_id, change.partition] = _Pending(change, on_result)
        self.loop.wake()

    async def _send(self) -> None:
        """Sends one batch of pending changes, and reports their results.

        A change that was superseded during the request gets no result, and its successor stays
        queued.
        """
        batch = dict(islice(self._pending.items(), _BATCH_SIZE))
        if not batch:
            return
        results = await self._metadata.change_isrs([pending.change for pending in batch.values()])
        for (key, sent), result in zip(batch.items(), results, strict=True):
            if self._pending[key] is sent:
                del self._pending[key]
                sent.on_result(result)
        if self._pending:
            self.loop.wake()
