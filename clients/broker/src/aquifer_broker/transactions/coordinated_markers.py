"""Markers of coordinated partitions, which any broker sends straight to the batch coordinator."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

import structlog
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.commits import EndRequest, Result
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.store import JournalStore
from aquifer_rpc.errors import is_unimplemented
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.transactions.marker_messages import MarkerRequest, MarkerResult, PartitionName

logger = structlog.get_logger(__name__)

EndTransaction = Callable[[int, Sequence[LogKey], EndRequest], Awaitable[list[Result]]]
"""Has the owner of a shard write markers to its logs."""


K = TypeVar("K")


class Journal(NamedTuple):
    """Lists the logs, and orders markers in them."""

    store: JournalStore
    end_transaction: EndTransaction


class ShardLog(NamedTuple):
    """A log, and the shard that it is in."""

    shard: int
    key: LogKey


class CoordinatedMarkers:
    """Sends the markers of one transaction in as few requests as possible."""

    def __init__(self, view: ClusterView, journal: Callable[[], Journal]) -> None:
        self._journal = journal
        self._view = view

    def logs(self, partitions: Iterable[PartitionName]) -> dict[PartitionName, ShardLog]:
        """The journal's log of each partition whose markers it orders."""
        return {
            (name, number): ShardLog(info.shard, key)
            for name, number in partitions
            if (topic := self._view.topic(name))
            and (info := topic.partition(number))
            and (key := kind_of(topic.configs).journal_key(topic, number))
        }

    async def end_in_deleted(
        self, request: MarkerRequest, partitions: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, MarkerResult]:
        """As `end`, for those partitions of deleted topics whose logs are kept for an undo."""
        keys = {log_key(tip.topic_id, tip.partition): tip for tip in partitions}
        store = self._journal().store
        try:
            kept = {
                keys[log.key]: ShardLog(info.shard, log.key)
                for info in (await store.describe()).shards
                for log in await store.brief_logs(info.shard, keys)
            }
        except AquiferError as error:
            if is_unimplemented(error):  # a service before 0.3.0, which has no journal
                return {}
            logger.warning("deleted_logs_not_listed", error=str(error))
            return dict.fromkeys(partitions, MarkerResult(ErrorCode.coordinator_not_available))
        return await self.end(request, kept)

    async def end(
        self, request: MarkerRequest, logs: Mapping[K, ShardLog]
    ) -> dict[K, MarkerResult]:
        """Sends the markers to all shards at once, in one attempt. NETWORK_EXCEPTION means that the marker may have been ordered, or may be later."""
        by_shard: defaultdict[int, dict[K, LogKey]] = defaultdict(dict)
        for name, (shard, key) in logs.items():
            by_shard[shard][name] = key
        parts = await asyncio.gather(
            *(self._end_in_shard(request, shard, keys) for shard, keys in by_shard.items())
        )
        return {name: result for part in parts for name, result in part.items()}

    async def _end_in_shard(
        self, request: MarkerRequest, shard: int, logs: Mapping[K, LogKey]
    ) -> dict[K, MarkerResult]:
        end = EndRequest(
            *request.producer, request.coordinator_epoch, request.batch_epoch, request.commit
        )
        results = dict.fromkeys(logs, MarkerResult(ErrorCode.network_exception))
        names, most = list(logs), COORDINATOR_REQUEST.most
        try:
            for start in range(0, len(names), most):
                part = names[start : start + most]
                ordered = await self._journal().end_transaction(
                    shard, [logs[name] for name in part], end
                )
                for name, result in zip(part, ordered, strict=True):
                    results[name] = MarkerResult(ErrorCode(result.error_code))
        except AquiferError as error:
            logger.warning(
                "markers_not_ordered", shard=shard, producer_id=end.producer_id, error=str(error)
            )
        return results
