"""A leader's part in the audit, which checks that every offset of every partition is accounted for.

The leader reports which of its offsets must be in remote segments, and *findings*: the problems
that keep consumers from records. `led` is a partition that this broker leads and has loaded.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Final

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_core.errors import NotLeaderError
from aquifer_core.health.audit import accept_command
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.convert.health import finding_to_pb

from aquifer_broker.cluster.topic_kind import kind_of_log
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.base import Log
from aquifer_broker.log.diskless.records import WalRecords
from aquifer_broker.transactions.hanging import HangingTransactions, OpenTransaction

_PAGE: Final = 500
_LOADING_S: Final = 3.0
_POLL_S: Final = 0.1
_LATEST_EPOCHS: Final = 16


class LedPartitions:
    """The partitions that the cluster view assigns to this broker as their leader.

    `_stuck` has those that were still not loaded at the last audit. `hanging` finds the open
    transactions whose outcome is lost.
    """

    def __init__(
        self,
        node_id: int,
        view: ClusterView,
        partitions: HostedPartitions,
        hanging: HangingTransactions,
    ) -> None:
        self.hanging: Final = hanging
        self._node_id = node_id
        self._view = view
        self._partitions = partitions
        self._identity = ClusterIdentity.current()
        self._stuck: set[TopicIdPartition] = set()

    async def pages(
        self, topic: str, cluster_version: int
    ) -> AsyncIterator[pb.ListLedOffsetsResponse]:
        """Yields the offsets of the led partitions of one topic, or of all if `topic` is empty.

        It first waits briefly for the view to reach `cluster_version` and for the partitions to
        load. The last page has the findings. Other work runs between the pages.
        """
        await self._wait_until_loaded(topic, cluster_version)
        await self.hanging.check()
        assigned = self._assigned(topic)
        self._stuck = set(filter(self._is_loading, (*assigned, *self._stuck)))
        in_trash = () if topic else self._hidden_findings()
        findings = list(islice(chain(self._findings(assigned), in_trash), _PAGE))
        for start in range(0, len(assigned), _PAGE):
            led = filter(None, map(self._led, assigned[start : start + _PAGE]))
            yield pb.ListLedOffsetsResponse(partitions=[_offsets(partition) for partition in led])
            await asyncio.sleep(0)
        yield pb.ListLedOffsetsResponse(findings=map(finding_to_pb, findings))

    async def _wait_until_loaded(self, topic: str, cluster_version: int) -> None:
        """Waits for the view to reach `cluster_version`, and then for the partitions to load.

        It gives up silently after `_LOADING_S`, and does not wait for the partitions in `_stuck`.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOADING_S):
                await self._view.wait_until(
                    lambda: self._view.version >= cluster_version, _LOADING_S
                )
                loading = [where for where in self._assigned(topic) if where not in self._stuck]
                while loading := list(filter(self._is_loading, loading)):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)

    def diskless_log(self, where: TopicIdPartition) -> WalRecords:
        """Returns a partition's WAL records. Raises `NotLeaderError` unless it is led here and loaded."""
        if (led := self._led(where)) is None:
            raise NotLeaderError(f"broker {self._node_id} does not lead {where} now")
        return led.log.diskless

    def _assigned(self, name: str) -> list[TopicIdPartition]:
        """Returns the partitions that this broker should lead in a topic, or in all if `name` is empty."""
        return [
            topic.id_of(partition.partition)
            for topic in self._view.topics.values()
            if name in ("", topic.name)
            for partition in topic.partitions
            if partition.leader == self._node_id
        ]

    def _led(self, where: TopicIdPartition) -> Partition | None:
        hosted = self._partitions.find(where)
        is_led = hosted and hosted.is_leader and not hosted.log.lacks_leader_epochs
        return hosted if is_led else None

    def _is_loading(self, where: TopicIdPartition) -> bool:
        if (led := self._led(where)) is not None:
            return not kind_of_log(led.log).is_replicated and bool(led.log.losses.load_failure)
        topic = self._view.topic_by_id(where.topic_id)
        info = topic.partition(where.partition) if topic else None
        return info is not None and info.leader == self._node_id

    def _findings(self, assigned: Sequence[TopicIdPartition]) -> Iterator[Finding]:
        """Yields the findings for the assigned partitions.

        One finding says that the broker is refused because it belongs to another cluster. The
        others name partitions that are not loaded, or have unreadable offsets or hanging
        transactions.
        """
        broker = f"broker {self._node_id}"
        if self._identity and (refusal := self._identity.refusal):
            yield FindingCode.CLUSTER_MISMATCH.found(broker, f"{broker} is refused: {refusal}", "")
        # An awaited log stays offline until it has been compared with remote storage.
        awaited = {
            waiting.topic_id_partition: waiting for waiting in self._partitions.awaited.logs()
        }
        for where in assigned:
            local = awaited.get(where) or self._partitions.get(where.topic, where.partition)
            if where in self._stuck:
                cause = local and local.log.losses.load_failure
                yield FindingCode.PARTITION_NOT_LOADED.found_in(
                    where,
                    f"{broker} has not loaded {where.topic}-{where.partition}"
                    + (f": {cause}" if cause else " yet"),
                    "it keeps trying, so resolve the other findings, or see its log",
                )
            elif local:
                yield from _unreadable(local.log)
        wanted = set(assigned) if self.hanging.found else ()
        for transaction in sorted(self.hanging.found):
            if transaction.partition in wanted:
                yield _hanging(transaction, "is lost, and read_committed consumers stop there")

    def _hidden_findings(self) -> Iterator[Finding]:
        """Yields findings for unreadable offsets and hanging transactions of topics in the trash.

        The manager's audit skips topics in the trash (`is_audited` is False), and no consumer reads
        them. Their problems would go unnoticed, while they hold up tiering and keep WAL files.
        """
        for hosted in self._partitions.tended():
            if hosted.is_leader and not hosted.log.config.presence.is_audited:
                yield from _unreadable(hosted.log)
        for transaction in sorted(self.hanging.found):
            led = self._led(transaction.partition)
            if led and not led.log.config.presence.is_audited:
                yield _hanging(
                    transaction, "in the trash is lost, so the cluster keeps its WAL files"
                )


def _hanging(transaction: OpenTransaction, effect: str) -> Finding:
    where, producer_id, start_offset = transaction
    return FindingCode.TRANSACTION_HANGING.found_in(
        where,
        f"the outcome of the transaction of producer {producer_id} at offset {start_offset} of"
        f" {where.topic}-{where.partition} {effect}",
        f"run `aquifer transactions abort {producer_id}`, or `aquifer transactions commit {producer_id}`"
        " if its other partitions show it as committed",
    )


def _unreadable(log: Log) -> Iterator[Finding]:
    """Yields a finding if the log has met an offset that cannot be read."""
    if failure := log.losses.unreadable(log.log_start_offset):
        offset, reason = failure
        where = log.topic_id_partition
        # A topic in the trash is identified by its id, because another topic may have its name.
        topic_id = None if log.config.presence.owns_name else where.topic_id
        accept = accept_command(where.topic, where.partition, topic_id)
        yield FindingCode.OFFSETS_UNREADABLE.found_in(
            where,
            (
                f"offset {offset} of "
                f"{where.topic}-{where.partition}{' in the trash' if topic_id else ''} cannot be "
                f"read: {reason}"
            ),
            f"restore the object, or give up its records with {accept}",
        )


def _bounds(led: Partition) -> pb.LedBounds:
    """Returns a leader's log end, high watermark and latest epochs for the audit.

    The highest log start of all replicas is unset until every follower has reported its own. Epochs
    are flattened into a list of alternating epoch and start offset.
    """
    log = led.log
    followers = led.followers.values() if isinstance(led, Replica) else ()
    starts = [log.log_start_offset, *(follower.log_start_offset for follower in followers)]
    return pb.LedBounds(
        leader_epoch=led.leader_epoch,
        high_watermark=log.high_watermark,
        log_end_offset=log.log_end_offset,
        highest_log_start_offset=max(starts) if min(starts) >= 0 else None,
        latest_epochs=[
            number
            for entry in log.leader_epochs.entries[-_LATEST_EPOCHS:]
            for number in (entry.epoch, entry.start_offset)
        ],
    )


def _offsets(led: Partition) -> pb.LedOffsets:
    """Describes a led partition's offsets for the audit.

    Records below `untiered_offset` must be in remote segments, and `lineage` lists their epochs as
    alternating epoch and start offset. Records below the released offset must be in remote segments
    even while their placeholders are still local, because their WAL files may be gone.
    """
    log = led.log
    untiered = max(log.local_log_start_offset, log.diskless.released_offset)
    epochs = kind_of_log(log).audited_lineage(log) if untiered > log.log_start_offset else ()
    return pb.LedOffsets(
        topic_id=str(log.topic_id_partition.topic_id),
        partition=log.topic_id_partition.partition,
        log_start_offset=log.log_start_offset,
        untiered_offset=untiered,
        bounds=_bounds(led) if led.writes_batches else None,
        lineage=[
            number
            for entry in epochs
            if entry.start_offset < untiered
            for number in (entry.epoch, entry.start_offset)
        ],
    )
