"""Brings a deleted topic back from the trash."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from typing import Final

from aquifer_core.cluster_metadata.gaps import Gap, offsets_text, without
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NO_LEADER, NewTopic, TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true, may_have_placeholders
from aquifer_core.errors import (
    AlreadyExistsError,
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.health.findings import Finding
from aquifer_core.ids import KafkaUuid
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.text.escaping import shell_arguments, shell_word, shortened

from aquifer_admin.cluster.lookup import is_expiration_paused, partitions_of
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.recovery.losses import TopicLosses
from aquifer_admin.recovery.returned_topic import audit_returned_topic
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.trash.contents import (
    WHOLE_TRASH_S,
    DeletedTopic,
    Trash,
    nothing_in_trash,
    restore_command,
)
from aquifer_admin.trash.in_place import describe_leaders
from aquifer_admin.views.groups import MeasuredGroup, find_group_clusters

_REPLACE_ATTEMPTS: Final = 5
_AUDIT_ATTEMPTS: Final = 5
_LEADERS_S: Final = 30.0
_POLLS: Final = Backoff.between(0.1, 2.0)


def choose_topic(trash: Trash, name: str, topic_id: str | None) -> DeletedTopic:
    """Returns the deleted topic to restore under its old name.

    `trash` holds what was deleted under `name`, and `topic_id` chooses among several topics.

    Raises:
        RemoteResourceNotFoundError: No deleted topic matches.
        InvalidRequestError: Several deleted topics match.
    """
    matches = [topic for topic in trash.topics if topic_id in (None, topic.topic_id)]
    if matches[1:]:
        choices = (
            f"{topic.topic_id} (deleted at {as_time(topic.deleted_ms)})" for topic in matches
        )
        raise InvalidRequestError(
            f"the trash has several topics called {name!r}: {', '.join(choices)}; choose one with --topic-id"
        )
    if matches:
        return matches[0]
    # No whole topic matches. The error depends on whether the trash at least has its segments.
    if not any(topic_id in (None, segment.topic_id) for segment in trash.segments):
        raise nothing_in_trash(name, topic_id)
    raise RemoteResourceNotFoundError(
        f"the trash has only segments of {name!r}, and neither a log's start nor a topic of "
        "Apache Kafka can be moved back; give them a topic of their own with "
        f"{restore_command(name)}"
    )


def crowding_text(snapshot: Snapshot, deleted: DeletedTopic) -> str | None:
    """Returns a warning if a replica of the deleted topic is offline, and otherwise None.

    Such a replica's broker either has no room for the topic, or has a failed disk. A restore would
    still copy the topic to that broker.
    """
    topic = snapshot.hosted(KafkaUuid.parse(deleted.topic_id))
    offline = (
        [broker_id for info in topic.partitions for broker_id in info.offline_replicas]
        if topic
        else []
    )
    text = (
        f"Broker {min(offline, default=0)} has no room for {deleted.topic}, or a failed disk. The "
        "restored topic can fill that disk, and take its live topics offline."
    )
    return text if offline else None


async def restore_topic(
    session: Session, deleted: DeletedTopic, *, replace: bool = False
) -> TopicInfo:
    """Creates a deleted topic again.

    With `replace`, a topic that has taken its name is deleted first, even if a producer keeps
    creating it.

    Raises:
        AlreadyExistsError: Another topic has the name.
        InvalidRequestError: The cluster refuses the topic.
    """
    new = NewTopic(name=deleted.topic, from_trash=True)
    for _ in range(_REPLACE_ATTEMPTS):
        [result] = await session.metadata.create_topics([new], unchecked_id=deleted.topic_id)
        if result.topic and not result.reason:
            return result.topic
        if result.reason is not ErrorReason.TOPIC_ALREADY_EXISTS:
            raise InvalidRequestError(result.message or "", reason=result.reason)
        existing_id = str(result.topic_id or "")
        # If the name belongs to the restored topic itself, that topic must not be deleted.
        if not replace or existing_id == deleted.topic_id:
            break
        await session.metadata.delete_topics(topic_ids=[existing_id])
    raise AlreadyExistsError(
        f"another topic is called {deleted.topic!r} now, perhaps because a producer has created it;"
        " add --replace, which moves that one to the trash"
    )


async def check_groups(session: Session, snapshot: Snapshot, name: str) -> list[str]:
    """Checks that no group is consuming under `name`, the name of the topic that is being restored.

    Another topic may have had that name since the deletion. A running consumer would keep its
    position from the other topic, and so skip or repeat records of the restored topic.

    Returns:
        The groups that have offsets under the name and no members. Consumers that assign partitions
            themselves may still be running.

    Raises:
        PreconditionError: A group that reads the name has members, or may have some.
    """
    groups = (await find_group_clusters(session, snapshot)).nodes  # The broker nodes' groups.
    if groups is None or not (ids := await groups.ids()):
        return []
    running: list[str] = []
    idle: list[str] = []
    unknown = []
    for group_id, result in (await groups.read(ids, lambda _: ())).items():
        if not isinstance(result, MeasuredGroup) or all(
            topic != name for topic, _ in result.group.partitions
        ):
            continue  # The group could not be read, or does not consume this topic.
        if result.refusal:  # The brokers did not describe the group, so its members are unknown.
            unknown.append((group_id, result.refusal.message))
        else:
            (running if result.group.members else idle).append(group_id)
    if running:
        raise PreconditionError(
            f"{counted(len(running), 'group')} with members, such as {shortened(min(running))!r}, "
            f"may have read another topic called {name!r}, and would skip or repeat records of "
            "this one; stop those consumers, and repeat"
        )
    if unknown:
        group_id, cause = min(unknown)
        raise PreconditionError(
            f"group {shortened(group_id)!r} has read another topic called {name!r}, and whether "
            f"it has members is unknown ({cause}); repeat once the brokers answer, with "
            "--command-config if they need a login"
        )
    return sorted(idle)


async def audit_once_served(
    session: Session, name: str, topic_id: str
) -> tuple[list[Finding], list[int]]:
    """Waits until a restored topic has leaders, and audits its offsets.

    Returns the findings, and the partitions that could not be audited.

    A partition counts as audited only if it had the same leader before and after the audit. That is
    because the audit skips a partition without a leader, and a leader may notice only when it opens
    the log that the log is gone. The audit is repeated if a leader changed.
    """
    state = await session.metadata.describe_recovery()
    for _ in range(_AUDIT_ATTEMPTS):
        epochs_before = await _await_leaders(session, topic_id)
        findings = await audit_returned_topic(session, name, state)
        epochs_after = await _leader_epochs(session, topic_id)
        # None means that the wait for a partition's leader timed out, which also ends the attempts.
        if epochs_after == epochs_before or None in epochs_before.values():
            break
    return findings, [
        partition
        for partition, epoch in epochs_before.items()
        if epoch is None or epochs_after.get(partition) != epoch
    ]


async def _await_leaders(session: Session, topic_id: str) -> dict[int, int | None]:
    """Waits up to `_LEADERS_S` until every partition of a topic has a serving leader.

    Returns the leader epoch of each partition, or None for one that still has no such leader.
    """
    now_s = asyncio.get_running_loop().time
    deadline_s, attempt = now_s() + _LEADERS_S, 0
    while True:
        epochs = await _leader_epochs(session, topic_id)
        if None not in epochs.values() or now_s() > deadline_s:
            return epochs
        await asyncio.sleep(_POLLS.delay_s(attempt := attempt + 1))


async def _leader_epochs(session: Session, topic_id: str) -> dict[int, int | None]:
    """Returns the leader epoch of each partition of a topic, by partition number.

    The epoch is None if the partition has no leader, or if its leader is offline or is recovering.
    """
    return {
        info.partition: None
        if info.leader in (NO_LEADER, *info.offline_replicas) or info.leader_recovering
        else info.leader_epoch
        for topic in (await session.metadata.snapshot()).topics
        if str(topic.topic_id) == topic_id
        for info in topic.partitions
    }


async def find_losses(session: Session, topic_id: KafkaUuid) -> AsyncIterator[str]:
    """Yields a clause for each kind of loss in a restored topic.

    The kinds are accepted gaps, missing WAL files and missing segments. The store is checked
    directly, because an audit learns of missing objects only after a reader has asked for them.
    """
    snapshot = await session.metadata.snapshot()
    if (topic := snapshot.hosted(topic_id)) is None:
        return
    scrub = f"`aquifer scrub {shell_arguments(topic.name)}`"
    if gaps := [gap for gap in topic.gaps if gap.accepted]:
        yield f"it lacks {_ranges(gaps)}, whose loss was accepted; consumers skip them"
    try:
        # WAL files are checked before segments, because records move from the files to segments.
        if may_have_placeholders(topic.configs):  # The topic is or was diskless.
            losses = TopicLosses(session, snapshot, topic, partitions_of(topic))
            if files := await losses.damaged_files(shallow=True):
                count = counted(len({each.damage.file for each in files}), "WAL file")
                yield (
                    f"the store lacks {count} with records of it, such as those of partition "
                    f"{files[0].damage.partition}; see {scrub}"
                )
        if is_true(topic.configs, REMOTE_STORAGE_ENABLE) and (
            missing := await _not_stored(session, snapshot, topic)
        ):
            yield f"the store lacks {_ranges(missing)}; see {scrub}"
    except AquiferError as error:
        yield f"it could not be compared with the store ({error.message}); run {scrub}"


async def _not_stored(session: Session, snapshot: Snapshot, topic: TopicInfo) -> list[Gap]:
    """Returns the tiered offsets that are in no complete stored segment and in no accepted gap.

    The leaders are asked which offsets are tiered. The metadata service may not know, because
    segment metadata can be in the metadata topic, which only the leaders read.
    """
    logs = await describe_leaders(session, snapshot, partitions_of(topic))
    if len(logs) < len(topic.partitions):
        raise UnavailableError("a partition's leader does not answer")
    # Partition number -> the offsets that are in an accepted gap or in a complete stored segment.
    accounted_for = defaultdict[int, list[range]](list)
    for gap in topic.gaps:
        accounted_for[gap.partition] += [gap.offsets] if gap.accepted else []
    listing = session.storage.list_stored_segments.within(WHOLE_TRASH_S)
    async with listing.open(prefix=f"{topic.name}-{topic.topic_id}/", in_bulk=True) as pages:
        async for page in pages:
            # A page holds a batch of answers, or is a single answer itself.
            for stored in (answer.segment for answer in page.batch or [page]):
                if not stored.missing_keys:  # All objects of the segment exist.
                    offsets = range(stored.metadata.start_offset, stored.metadata.end_offset + 1)
                    accounted_for[stored.metadata.segment_id.topic_id_partition.partition].append(
                        offsets
                    )
    missing = []
    for where, log in logs.items():
        # The store must have the offsets that are not local, and all offsets that were copied.
        tiered = range(
            log.log_start_offset, max(log.local_log_start_offset, log.highest_remote_offset + 1)
        )
        missing += [
            Gap(where.partition, lacking.start, lacking.stop)
            for lacking in without([tiered], accounted_for[where.partition])
        ]
    return missing


def _ranges(gaps: Sequence[Gap]) -> str:
    return (
        f"{counted(len(gaps), 'range')} of offsets, such as {offsets_text(gaps[0].offsets)} of "
        f"partition {gaps[0].partition}"
    )


def resume_notice(snapshot: Snapshot, topic: TopicInfo) -> str | None:
    """Returns the sentences that say how to resume a restored topic's expiration, if it is paused."""
    if not is_expiration_paused(topic):
        return None
    # `metadata confirm` previews the deletions through the brokers' log service. If no broker has
    # that service, the user must unset the config instead.
    command = f"aquifer metadata confirm --topic={shell_word(topic.name)} --apply"
    if not any(broker.broker_log_address for broker in snapshot.brokers):
        command = f"aquifer topics alter {shell_arguments(topic.name, options=f'--unset {EXPIRATION_PAUSED}')}"
    return (
        f"The expiration of {topic.name} is paused, so retention and compaction delete nothing."
        f" Once its consumers have caught up, resume it with `{command}`."
    )
