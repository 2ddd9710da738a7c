"""Compares a topic's metadata with the store, heals what it can, and accepts losses on request."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.config.topic import may_have_placeholders
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.lookup import find_topic, partitions_of
from aquifer_admin.recovery.losses import LostRecords, TopicLosses
from aquifer_admin.segments.lookup import deleted_partition, manager_for
from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubOptions:
    """The options of `aquifer scrub`. `accept_loss` needs `heal`, and `timeout_s` is per partition."""

    heal: bool
    accept_loss: bool
    shallow: bool
    timeout_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Scrubbed:
    """What a scrub has found.

    Attributes:
        findings, errors: of segments, each with its partition.
        truncated: the partitions that have more findings.
        wal: None if the topic cannot have WAL files.
        audit: None for a partition that was named by topic id, since its topic may be deleted.
        accepted: all gaps that an operator has accepted, now or before.
    """

    findings: Sequence[tuple[int, manager_pb2.TaskAction]]
    errors: Sequence[tuple[int, AquiferError]]
    truncated: Sequence[int]
    wal: Sequence[LostRecords] | None = None
    audit: Sequence[Finding] | None = None
    accepted: Sequence[Gap] = ()

    @property
    def ok(self) -> bool:
        """Whether everything was checked, and no problem remains."""
        return (
            not (self.errors or self.truncated or self.wal)
            and all(each.healed for _, each in self.findings)
            and not any(each.is_error for each in self.audit or ())
        )

    @property
    def has_loss_to_accept(self) -> bool:
        """Whether records of an existing topic stay unreadable."""
        unhealed = any(not each.healed and each.action != "extra" for _, each in self.findings)
        return self.audit is not None and (unhealed or bool(self.wal))


async def scrub_topic(
    session: Session, name: str, partition: int | None, topic_id: str | None, options: ScrubOptions
) -> Scrubbed:
    """Scrubs one partition, or all.

    Raises:
        PreconditionError: a loss is to be accepted while objects may only seem lost.
        AquiferError: the topic does not exist, or every partition failed.
    """
    if topic_id is not None and partition is not None and not options.accept_loss:
        where = deleted_partition(name, topic_id, partition)
        return await _scrub_segments(session, [where], options)
    snapshot = await session.metadata.snapshot()
    topic = await find_topic(session.metadata, name, topic_id, snapshot=snapshot)
    partitions = partitions_of(topic, partition)
    losses = TopicLosses(session, snapshot, topic, map(tip_from_pb, partitions))
    if options.accept_loss:
        await losses.require_right_store()
    wal = None
    if may_have_placeholders(topic.configs):
        wal = await losses.damaged_files(shallow=options.shallow)
    scrubbed = await _scrub_segments(session, partitions, options)
    if options.accept_loss:
        await losses.accept()
        wal = wal and [each for each in wal if each.offsets is None]
    return replace(scrubbed, wal=wal, audit=await losses.audit(), accepted=losses.accepted)


async def _scrub_segments(
    session: Session, partitions: Sequence[TopicIdPartition], options: ScrubOptions
) -> Scrubbed:
    async def scrub(where: TopicIdPartition) -> tuple[int, manager_pb2.RunTaskResponse]:
        manager = await manager_for(session, where)
        return where.partition, await manager.run_task.within(options.timeout_s)(
            topic_id_partition=where,
            type=manager_pb2.TASK_TYPE_SCRUB,
            heal=options.heal,
            discard_lost=options.accept_loss,
            shallow=options.shallow,
        )

    answers, failed = await in_turn(partitions, scrub)
    return Scrubbed(
        findings=[(number, each) for number, answer in answers for each in answer.actions],
        errors=[(where.partition, error) for where, error in failed],
        truncated=[number for number, answer in answers if answer.more],
    )
