"""Compares a topic's metadata with the store, heals what it can, and accepts losses on request."""

from collections.abc import Sequence
from dataclasses import replace

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer_core.cluster_metadata.gaps import Gap, offsets_text
from aquifer_core.cluster_metadata.links import copy_again_remedy
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import is_coordinated, may_have_placeholders
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.health import gap_to_pb

from aquifer_admin.apache.lookup import find_apache_topic
from aquifer_admin.cluster.lookup import find_topic, has_broker_nodes, hidden_topic, partitions_of
from aquifer_admin.recovery.apache_scrub import scrub_apache
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.journal.mirror_scrub import scrub_mirror
from aquifer_admin.recovery.losses import TopicLosses
from aquifer_admin.recovery.replica_logs import only_on_followers
from aquifer_admin.recovery.scrub_results import Scrubbed, ScrubOptions
from aquifer_admin.segments.lookup import deleted_partition, manager_for
from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn
from aquifer_admin.services.metadata import Snapshot


async def scrub_topic(
    session: Session, name: str, partition: int | None, topic_id: str | None, options: ScrubOptions
) -> Scrubbed:
    """Checks a topic's segments, WAL files and journal mirror against the store, and audits it.

    It scrubs one partition, or all. A topic in the trash is named by its id. A topic of Apache
    Kafka is passed to `scrub_apache`.

    Raises:
        PreconditionError: A loss is to be accepted while objects may only seem lost, or while a
            follower has the records.
        AquiferError: The topic does not exist, or every partition failed.
    """
    snapshot = await session.metadata.snapshot()
    _require_own_name(snapshot, name, topic_id)
    if (topic := hidden_topic(snapshot, name, topic_id)) is None:
        kafka_topic, view = await find_apache_topic(session, snapshot, name, topic_id)
        # A topic without a cluster id may really be the broker nodes', with segments from a
        # rebuild. It is treated as theirs only if it was named by id, and the cluster has broker
        # nodes.
        if kafka_topic and (
            kafka_topic.cluster_id or topic_id is None or not has_broker_nodes(snapshot)
        ):
            return await scrub_apache(session, snapshot, (kafka_topic, view), partition, options)
        # A partition that is named by topic id may belong to a deleted topic, so only its
        # segments are checked.
        if topic_id is not None and partition is not None and not options.accept_loss:
            where = deleted_partition(name, topic_id, partition)
            return await _scrub_segments(session, [where], options)
        topic = await find_topic(session.metadata, name, topic_id, snapshot=snapshot)
    partitions = partitions_of(topic, partition)
    losses = TopicLosses(session, snapshot, topic, partitions)
    if options.accept_loss:
        await losses.require_right_store()
        await _require_no_better_replica(session, snapshot, topic, partitions, options)
    wal_losses = None
    if may_have_placeholders(topic.configs):
        wal_losses = await losses.damaged_files(shallow=options.shallow)
    scrubbed = await _scrub_segments(session, partitions, options, topic.gaps)
    if options.heal:
        # Close the gaps whose records are back in the store, and tell a link of new losses.
        await losses.forget_arrived(wal_losses)
        await losses.record_for_link(scrubbed.unhealable)
    if options.accept_loss:
        # These findings are the lost segments that the scrub has just removed from metadata.
        await losses.accept(
            Gap(number, finding.segment.start_offset, finding.segment.end_offset + 1)
            for number, finding in scrubbed.findings
            if finding.action in ("missing", "corrupt")
            and finding.healed
            and finding.remedy == "remove"
        )
        # Only the losses whose offsets are unknown remain unaccepted.
        wal_losses = wal_losses and [loss for loss in wal_losses if loss.offsets is None]
    mirror_damage = None
    # A read-only store means that a rebuild is being rehearsed. Such a rebuild cannot write the
    # journal's mirror, so there is none to check.
    if is_coordinated(topic.configs) and not (await session.storage.get_capabilities()).read_only:
        clients = Clients.of(session)
        journal_mirror = clients.mirror_of(snapshot.cluster_id or "")
        mirror_damage = await scrub_mirror(clients.journal, journal_mirror, shallow=options.shallow)
    scrubbed = replace(
        scrubbed,
        wal=wal_losses,
        mirror=mirror_damage,
        audit=await losses.audit(),
        accepted=losses.accepted,
    )
    if is_being_copied(topic.configs) and (scrubbed.has_loss_to_accept or scrubbed.accepted):
        notice = (
            f"{name} is a link's copy, so its source may still have the lost records. Before you "
            f"promote it, {copy_again_remedy(name)}."
        )
        return replace(scrubbed, notices=[notice])
    return scrubbed


def _require_own_name(snapshot: Snapshot, name: str, topic_id: str | None) -> None:
    """Refuses the id of another topic. Keys contain the name, so all its segments would seem to be missing."""
    if (topic := snapshot.hosted(topic_id)) and topic.name != name:
        raise InvalidRequestError(
            f"{topic_id} is the id of topic {topic.name!r}, not of {name!r}; correct one of them"
        )


async def _require_no_better_replica(
    session: Session,
    snapshot: Snapshot,
    topic: TopicInfo,
    partitions: Sequence[TopicIdPartition],
    options: ScrubOptions,
) -> None:
    """Raises if a follower's disk still has records whose loss is about to be accepted.

    Only leaders copy segments, so that follower must become the leader to restore them.
    """
    if is_coordinated(topic.configs):
        return
    if not (on_followers := await only_on_followers(session, snapshot, topic, partitions)):
        return
    # Only the partitions in which a follower has extra records are checked for lost segments.
    numbers = {number for number, _, _ in on_followers}
    suspects = [where for where in partitions if where.partition in numbers]
    check_only = replace(options, heal=False, accept_loss=False)
    lost = (await _scrub_segments(session, suspects, check_only)).unhealable
    # The follower whose offsets start lowest is named first.
    for number, broker_id, follower_offsets in sorted(
        on_followers, key=lambda replica: replica[2].start
    ):
        for offsets in (gap.offsets for gap in lost if gap.partition == number):
            if overlap := range(
                max(follower_offsets.start, offsets.start), min(follower_offsets.stop, offsets.stop)
            ):
                raise PreconditionError(
                    f"no loss is accepted, because broker {broker_id} still has offsets "
                    f"{offsets_text(overlap)} of {topic.name}-{number} on its disk; make it the "
                    "leader (docs/operate/recovery.md#lost-objects), and repeat"
                )


async def _scrub_segments(
    session: Session,
    partitions: Sequence[TopicIdPartition],
    options: ScrubOptions,
    gaps: Sequence[Gap] = (),
) -> Scrubbed:
    """Has each partition's manager scrub its segments, and collects the results.

    `gaps` holds the topic's recorded losses, which are passed to the managers.
    """

    async def scrub(where: TopicIdPartition) -> tuple[int, manager_pb2.RunTaskResponse]:
        manager = await manager_for(session, where)
        return where.partition, await manager.run_task.within(options.timeout_s)(
            topic_id_partition=tip_to_pb(where),
            type=manager_pb2.TASK_TYPE_SCRUB,
            heal=options.heal,
            discard_lost=options.accept_loss,
            shallow=options.shallow,
            gaps=[gap_to_pb(gap) for gap in gaps if gap.partition == where.partition],
        )

    answers, failed = await in_turn(partitions, scrub)
    return Scrubbed(
        findings=[(number, action) for number, answer in answers for action in answer.actions],
        errors=[(where.partition, error) for where, error in failed],
        truncated=[number for number, answer in answers if answer.more],
    )
