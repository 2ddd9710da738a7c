"""Assembles a broker's two roles in leader-based topics: uploader and partition leader."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.leader_based.committer import LeaderCommitter
from aquifer_broker.diskless.leader_based.leader import Append, CommitHandler
from aquifer_broker.diskless.leader_based.outbox import Outbox
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.dispatch import PeerHandler
from aquifer_broker.peers.messages import RequestKind

_REGISTER_DELAY_S: Final = 0.1

Register = Callable[[WalFileId, int, Sequence[TopicIdPartition]], Awaitable[None]]
"""Tells the WAL File Manager of a file, with its size and partitions."""


class LeaderBasedComponents:
    """Builds both sides of a leader-based commit.

    Attributes:
        committer: The uploader's side, which asks leaders to append placeholders.
        peer_handlers: The handlers of other brokers' commit requests and of their results.
    """

    def __init__(
        self,
        *,
        node_id: int,
        view: ClusterView,
        partitions: HostedPartitions,
        peer: Callable[[int, str], Peer],
        append: Append,
        register: Register,
        tasks: TaskOwner,
        downloads: WalDownloads,
    ) -> None:
        self._node_id = node_id
        self._peer = peer
        self._register = register
        self._tasks = tasks
        commits = Outbox(partial(self._send, RequestKind.COMMIT_BATCHES), tasks)
        results = Outbox(partial(self._send, RequestKind.COMMIT_RESULTS), tasks)
        self.committer = LeaderCommitter(view, commits)
        leader = CommitHandler(view, partitions, append, results, tasks=tasks, downloads=downloads)
        self.peer_handlers: dict[RequestKind, PeerHandler] = {
            RequestKind.COMMIT_BATCHES: leader.receive,
            RequestKind.COMMIT_RESULTS: self.committer.receive,
        }

    def register(self, file: WalFileId, size_bytes: int, sections: Sequence[WalSection]) -> None:
        """Tells the WAL File Manager of an uploaded file, in the background.

        A short delay lets the file's commits go first. A failure is ignored, because the manager's
        scan finds the file.
        """
        partitions = [section.topic_id_partition for section in sections]

        async def try_later() -> None:
            await asyncio.sleep(_REGISTER_DELAY_S)
            with suppress(AquiferError):
                await self._register(file, size_bytes, partitions)

        self._tasks.start(try_later())

    async def _send(self, kind: RequestKind, broker_id: int, payload: bytes) -> None:
        """Sends a request to a broker, or calls the handler directly if that broker is this one."""
        if kind is RequestKind.COMMIT_BATCHES:
            telemetry.COMMIT_REQUESTS.add(1)
        if broker_id == self._node_id:
            await self.peer_handlers[kind](broker_id, memoryview(payload))
        else:
            telemetry.COMMIT_BYTES.add(len(payload))
            await self._peer(broker_id, "diskless commits").call(kind, payload)
