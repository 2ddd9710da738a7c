"""Keeps a separate committer and journal follower for each shard of the journal.

A slow shard therefore delays only its own partitions.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from math import inf
from typing import Final, NamedTuple

from aquifer_client.journal.shard_clients import ShardClients
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.topic_kind import shard_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.committer import CommitResult, StoredBatch
from aquifer_broker.diskless.coordinated.committer import CoordinatorCommitter
from aquifer_broker.diskless.coordinated.followed_logs import FollowedLogs
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.replication.follower import RemoteBootstrap

_RESTARTS: Final = 32


class ShardSession(NamedTuple):
    """What a broker keeps for one shard."""

    committer: CoordinatorCommitter
    logs: FollowedLogs


class ShardSessions:
    """Implements `Committer` for all shards, and follows their journals.

    A shard's session is created when this broker first uses the shard. The session's loops begin
    once `may_start` is set, and end with `tasks`.
    """

    adds_to_transactions = False

    def __init__(
        self,
        clients: ShardClients,
        *,
        view: ClusterView,
        partitions: HostedPartitions,
        tails: TailHost,
        bootstrap: RemoteBootstrap,
        tasks: TaskOwner,
        downloads: WalDownloads,
        max_stalled_batches: int,
    ) -> None:
        """Subscribes to the hosted `partitions`.

        `max_stalled_batches` is roughly the most uncommitted batches that all shards with a slow or
        unavailable coordinator may hold together. It leaves room in the WAL buffer for the other
        shards.
        """
        self.may_start: Final = asyncio.Event()
        self._clients = clients
        self._shard_of = partial(shard_of, view)
        self._tails = tails
        self._readers = partitions.readers
        self._bootstrap = bootstrap
        self._tasks = tasks
        self._downloads = downloads
        self._max_stalled_batches = max_stalled_batches
        self._restarts = asyncio.Semaphore(_RESTARTS)
        self._sessions: dict[int, ShardSession] = {}
        self._hosted: dict[TopicIdPartition, int] = {}  # Followed partition -> its shard.
        partitions.add_listener(LeadershipListener(on_hosted=self._add, on_stopped=self._remove))
        partitions.demand.register_follower(self._catch_up)

    def of(self, shard: int) -> ShardSession:
        """Returns the session with a shard, which it starts on first use."""
        if (session := self._sessions.get(shard)) is None:
            client = self._clients.of(shard)
            logs = FollowedLogs(
                shard,
                client,
                tails=self._tails,
                readers=self._readers,
                bootstrap=self._bootstrap,
                tasks=self._tasks,
                downloads=self._downloads,
                restarts=self._restarts,
            )
            committer = CoordinatorCommitter(
                client, self._tasks, logs.note_acknowledged, self._max_stalled_in_shard
            )
            session = self._sessions[shard] = ShardSession(committer, logs)
            self._tasks.start(self._run(logs.loops))
        return session

    def refusal(self, partitions: Iterable[TopicIdPartition]) -> CommitResult | None:
        """Returns the error of the first partition whose shard refuses new batches, or None."""
        refusals = {
            shard: refusal
            for shard, session in self._sessions.items()
            if (refusal := session.committer.refusal())
        }
        if not refusals:
            return None
        for partition in partitions:
            if shard_refusal := refusals.get(self._shard_of(partition)):
                return shard_refusal
        return None

    def commit(self, batches: Sequence[StoredBatch]) -> None:
        by_shard: defaultdict[int, list[StoredBatch]] = defaultdict(list)
        for batch in batches:
            by_shard[self._shard_of(batch.partition)].append(batch)
        for shard, of_shard in by_shard.items():
            self.of(shard).committer.commit(of_shard)

    def abandon(self, stored: Coordinates) -> None:
        for session in self._sessions.values():
            session.committer.abandon(stored)

    def _max_stalled_in_shard(self) -> float:
        """Returns one stalled shard's share of `max_stalled_batches`; a lone shard has no limit."""
        others = len(self._sessions) - 1
        return max(1, self._max_stalled_batches // others) if others > 0 else inf

    def _add(self, partition: Partition) -> None:
        """Follows a hosted coordinated partition in the journal of its shard."""
        if isinstance(partition, CoordinatedPartition) and partition.writes_batches:
            tip, shard = partition.topic_id_partition, partition.info.shard
            # A topic that is deleted, and created again under its id, may have other shards.
            if self._hosted.get(tip, shard) != shard:
                self._remove(tip, False)
            self._hosted[tip] = shard
            self.of(shard).logs.add(partition)

    def _remove(self, partition: TopicIdPartition, _is_deleted: bool) -> None:
        if (shard := self._hosted.pop(partition, None)) is not None:
            self._sessions[shard].logs.remove(partition)

    async def _catch_up(self, partitions: Collection[TopicIdPartition]) -> set[TopicIdPartition]:
        """Waits for the partitions' logs to catch up, and returns the partitions still behind."""
        by_shard: defaultdict[int, list[TopicIdPartition]] = defaultdict(list)
        for partition in partitions:
            by_shard[self._shard_of(partition)].append(partition)
        behind = await asyncio.gather(
            *(self.of(shard).logs.catch_up(of_shard) for shard, of_shard in by_shard.items())
        )
        return set[TopicIdPartition]().union(*behind)

    async def _run(self, loops: Iterable[SupervisedLoop]) -> None:
        await self.may_start.wait()
        async with AsyncExitStack() as running:
            for loop in loops:
                await running.enter_async_context(loop)
            await asyncio.Event().wait()
