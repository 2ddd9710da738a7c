"""Markers of coordinated partitions, which any broker sends straight to the batch coordinator.

The coordinated partitions are divided into *shards*. Each shard has a *journal* that orders the
batches of its logs, and that is *mirrored* to the bucket, from which a lost database is rebuilt. A
*notice* records in one shard the outcome of a transaction in the logs of another.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from itertools import starmap
from typing import NamedTuple

import structlog
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.commits import EndRequest, Result
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.store import JournalStore
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.transactions.marker_messages import MarkerRequest, MarkerResult, PartitionName

logger = structlog.get_logger(__name__)

LogEnd = tuple[LogKey, int]

MirrorLogs = Callable[[int, Sequence[LogKey]], Awaitable[Sequence[int]]]
"""Has the owner of a shard mirror its logs, and returns their end offsets; -1 for an unknown log."""

EndTransaction = Callable[
    [int, Sequence[LogKey], EndRequest, Sequence[LogEnd]], Awaitable[list[Result]]
]
"""Has the owner of a shard write markers to its logs, after notices of those in other shards."""


class Journal(NamedTuple):
    """Lists the logs, and orders markers in them."""

    store: JournalStore
    mirror_logs: MirrorLogs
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
        """Returns the shard and journal key of each given partition whose markers a journal orders."""
        return {
            (name, partition): ShardLog(info.shard, key)
            for name, partition in partitions
            if (topic := self._view.topic(name))
            and (info := topic.partition(partition))
            and (key := kind_of(topic.configs).journal_key(topic, partition))
        }

    async def end_in_deleted(
        self, request: MarkerRequest, partitions: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, MarkerResult]:
        """Sends a transaction's markers to partitions of deleted topics, and returns their results.

        Only partitions whose logs are still in the trash get a marker and a result. All shards are
        searched for those logs. If the logs cannot be listed, every partition fails with
        COORDINATOR_NOT_AVAILABLE.
        """
        keys = {log_key(tip.topic_id, tip.partition): tip for tip in partitions}
        store = self._journal().store
        try:
            kept = {
                keys[log.key]: ShardLog(info.shard, log.key)
                for info in (await store.describe()).shards
                for log in await store.brief_logs(info.shard, keys)
            }
        except AquiferError as error:
            logger.warning("deleted_logs_not_listed", error=str(error))
            return dict.fromkeys(partitions, MarkerResult(ErrorCode.coordinator_not_available))
        return await self.end(request, kept)

    async def end[K](
        self, request: MarkerRequest, logs: Mapping[K, ShardLog], marked: Iterable[ShardLog] = ()
    ) -> dict[K, MarkerResult]:
        """Sends a transaction's markers to all shards at once, and returns the result for each log.

        There is one attempt. NETWORK_EXCEPTION means that the marker may have been ordered, or may
        be later.

        A rebuild must find the outcome for all logs or for none, although shards are mirrored
        independently (rule J10). A transaction in several shards therefore ends in two steps. First
        each shard mirrors its part of the transaction. Then each shard writes its own markers, and
        notices for the other shards' logs. A commit is sent only if every shard has been mirrored.

        Args:
            marked: The transaction's logs that have their marker from an earlier attempt.
        """
        unmarked_by_shard: defaultdict[int, dict[K, LogKey]] = defaultdict(dict)
        for name, (shard, key) in logs.items():
            unmarked_by_shard[shard][name] = key
        all_keys_by_shard: defaultdict[int, list[LogKey]] = defaultdict(list)
        for shard, key in (*logs.values(), *marked):
            all_keys_by_shard[shard].append(key)
        # By shard, the mirrored end offsets of its logs. A shard that fails to mirror is left out,
        # and a transaction in a single shard needs no mirroring.
        mirrored_ends: dict[int, list[LogEnd]] = {shard: [] for shard in all_keys_by_shard}
        if len(all_keys_by_shard) > 1:
            mirrored = await asyncio.gather(*starmap(self._mirror, all_keys_by_shard.items()))
            mirrored_ends = {
                shard: found
                for shard, found in zip(all_keys_by_shard, mirrored, strict=True)
                if found is not None
            }
        results = dict.fromkeys(logs, MarkerResult(ErrorCode.coordinator_not_available))
        # An abort does not wait for all shards, or one that is down would hold back the consumers of the others.
        if request.commit and len(mirrored_ends) < len(all_keys_by_shard):
            return results
        for shard_results in await asyncio.gather(
            *(
                self._end_in_shard(request, shard, unmarked_by_shard[shard], mirrored_ends)
                for shard in mirrored_ends
            )
        ):
            results |= shard_results
        return results

    async def _mirror(self, shard: int, keys: Sequence[LogKey]) -> list[LogEnd] | None:
        """Has a shard's logs mirrored, and returns their end offsets, or None if that fails.

        Logs that are empty or unknown are left out.
        """
        offsets: list[int] = []
        batch_size = COORDINATOR_REQUEST.most
        try:
            for start in range(0, len(keys), batch_size):
                batch = keys[start : start + batch_size]
                offsets += await self._journal().mirror_logs(shard, batch)
        except AquiferError as error:
            logger.warning("transaction_not_mirrored", shard=shard, error=str(error))
            return None
        return [(key, offset) for key, offset in zip(keys, offsets, strict=True) if offset > 0]

    async def _end_in_shard[K](
        self,
        request: MarkerRequest,
        shard: int,
        logs: Mapping[K, LogKey],
        ends: Mapping[int, Sequence[LogEnd]],
    ) -> dict[K, MarkerResult]:
        """Sends one shard the notices for the other shards' logs, and then the markers for its `logs`.

        `ends` has the mirrored log ends by shard. Both notices and markers go in batches, and a log
        whose batch got no response has the result NETWORK_EXCEPTION.
        """
        end = EndRequest(
            *request.producer, request.coordinator_epoch, request.batch_epoch, request.commit
        )
        results = dict.fromkeys(logs, MarkerResult(ErrorCode.network_exception))
        unsent_notices = [log for other in ends.keys() - {shard} for log in ends[other]]
        unsent_names, batch_size = list(logs), COORDINATOR_REQUEST.most
        try:
            while unsent_names or unsent_notices:
                notices, unsent_notices = unsent_notices[:batch_size], unsent_notices[batch_size:]
                # Markers are held back until the request that carries the last notices.
                batch: list[K] = []
                if not unsent_notices:
                    batch, unsent_names = unsent_names[:batch_size], unsent_names[batch_size:]
                batch_results = await self._journal().end_transaction(
                    shard, [logs[name] for name in batch], end, notices
                )
                for name, result in zip(batch, batch_results, strict=True):
                    results[name] = MarkerResult(ErrorCode(result.error_code))
        except AquiferError as error:
            logger.warning(
                "markers_not_ordered", shard=shard, producer_id=end.producer_id, error=str(error)
            )
        return results
