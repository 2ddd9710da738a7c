"""Reconciles restored topics with the brokers' disks, the remote segments and the journal.

A rebuild *restores* topics from the cluster manifest or the database, but the other three sources
may be newer. What they hold of one topic id is its *evidence*. A *stray* is a log that a broker has
set aside by renaming it to `*-stray`, and a *holder* is a broker that has a log of a partition.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from aquifer_core.cluster_metadata.recovery import EPOCH_GAP, EXPIRATION_PAUSED, LocalLog
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.config.conversion import CONVERSION, Conversion, conversion_of
from aquifer_core.config.declared import requested_configs
from aquifer_core.config.linked import LINKED
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    implied_configs,
    is_coordinated,
    is_true,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.shards import FIRST_SHARD

from aquifer_metadata.domain.partitions import leadership
from aquifer_metadata.domain.recovery.ports import LogReport
from aquifer_metadata.domain.topic_names import collision_name

_TIERED: Final = "remote.storage.enable"
_KEEP_FOREVER: Final = {"retention.ms": "-1", "retention.bytes": "-1"}
_CLOCK_TOLERANCE_MS: Final = 3_600_000
_USUAL_SKEW_MS: Final = 60_000
# The ranks of topic ids that share a name.
_RANK_HAS_LOGS: Final = 2
_RANK_NO_LOCAL_LOGS: Final = 1
_RANK_ONLY_STRAYS: Final = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RemotePartition:
    """Summary of a partition's remote segments.

    Attributes:
        copied_ms: Time of the newest copy.
        start_offset: The first offset in the segments that is not below the log start.
        end_offset: The offset after the last segment.
        has_leader: A leader has announced itself to this database. For an unknown topic that is an Apache Kafka broker.
    """

    topic_id: KafkaUuid
    topic: str
    partition: int
    leader_epoch: int
    copied_ms: int
    start_offset: int = 0
    end_offset: int = 0
    has_leader: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalLog:
    """Summary of a partition in the rebuilt journal.

    Attributes:
        written_ms: When its untiered records began; 0 if it has none.
    """

    topic_id: KafkaUuid
    topic: str
    partition: int
    leader_epoch: int
    released_offset: int = 0
    written_ms: int = 0


@dataclass(slots=True, kw_only=True)
class TopicEvidence:
    """Everything found about one topic id.

    Attributes:
        restored: The topic as the manifest or the database has it; None if they lack it.
        local: The logs on brokers' disks to continue from, by partition and broker id.
        remote: The summary of the remote segments, by partition.
        journal: The summary of the rebuilt journal, by partition.
        strays: The subset of `local` that brokers have renamed to `*-stray`.
    """

    topic_id: KafkaUuid
    name: str
    restored: TopicInfo | None = None
    local: dict[int, dict[int, LocalLog]] = field(default_factory=dict)
    remote: dict[int, RemotePartition] = field(default_factory=dict)
    strays: dict[int, dict[int, LocalLog]] = field(default_factory=dict)
    journal: dict[int, JournalLog] = field(default_factory=dict)

    @property
    def is_coordinated(self) -> bool:
        """Whether the topic's records are in the journal, so that the brokers' logs do not count.

        The restored configs alone do not decide this, because the topic may have been converted
        since the manifest was written.
        """
        return bool(self.journal) or bool(self.restored and is_coordinated(self.restored.configs))

    @property
    def logs(self) -> list[LocalLog]:
        """The local logs of all partitions."""
        return [log for holders in self.local.values() for log in holders.values()]

    def was_idle_since(self, time_ms: int) -> bool:
        """Returns whether nothing was written to the topic's logs, segments or journal after `time_ms`.

        Returns False if none of them has a time.
        """
        times_ms = [
            *(log.modified_ms for log in self.logs),
            *(remote.copied_ms for remote in self.remote.values()),
            *(journal.written_ms for journal in self.journal.values()),
        ]
        return 0 < max(times_ms, default=0) <= time_ms

    @property
    def shows_tiering(self) -> bool:
        """Whether the topic has remote segments that show that it is tiered.

        Segments do not show that if the restored configs say that tiering was switched off, because
        the segments may then only be awaiting their deletion.

        Stored by 0.4.0: manifests that do not record that segments are left over in this way.
        """
        configs = self.restored.configs if self.restored else {}
        was_switched_off = is_true(configs, "remote.log.delete.on.disable")
        return bool(self.remote) and (is_true(configs, _TIERED) or not was_switched_off)

    @property
    def has_missed_conversion(self) -> bool:
        """Whether a conversion of the topic began after the manifest was written.

        The sign is that the topic has remote segments, yet its configs describe a classic compacted
        topic, which cannot be tiered.
        """
        configs = self.restored.configs if self.restored else {}
        is_compacted = "compact" in configs.get("cleanup.policy", "")
        return (
            is_compacted
            and self.shows_tiering
            and not (self.is_coordinated or conversion_of(configs))
        )

    @property
    def has_needless_copies(self) -> bool:
        """Whether the remote segments of a missed conversion hold nothing that the disks lack."""
        return self.has_missed_conversion and all(map(self._is_on_disks, self.remote.values()))

    def _is_on_disks(self, remote: RemotePartition) -> bool:
        """Returns whether the brokers' disks have all records in a partition's remote segments.

        Every replica's log must begin no later than the segments, and one of those logs must reach
        their end. A partition that relies on strays does not qualify.
        """
        restored_partition = self.restored.partition(remote.partition) if self.restored else None
        holders = self.local.get(remote.partition, {})
        # A leader-based log (`diskless`) has only placeholders, and so none of the records.
        logs_with_start = {
            broker_id: log
            for broker_id, log in holders.items()
            if log.start_offset <= remote.start_offset and not (log.empty or log.diskless)
        }
        return (
            restored_partition is not None
            and remote.partition not in self.strays
            and logs_with_start.keys() >= set(restored_partition.replicas)
            # Only closed segments are copied. So if a log has all the copied records, its active
            # segment begins at or after their end.
            and any(
                log.leader_epoch >= remote.leader_epoch
                and log.active_base_offset >= remote.end_offset
                for log in logs_with_start.values()
            )
        )


def select_topics(
    restored: Sequence[TopicInfo],
    reports: Sequence[LogReport],
    remote: Iterable[RemotePartition],
    excluded: Collection[KafkaUuid],
    unproven: Collection[KafkaUuid] = (),
    *,
    journal: Iterable[JournalLog] = (),
    forgotten_ms: int = 0,
) -> list[TopicEvidence]:
    """Chooses the topics of the recovered cluster, and returns their evidence, one id per name.

    A topic that is not restored is left out if it was deleted, or is *foreign*: another cluster's.
    If several ids remain for a name, the one with the highest `_precedence` wins.

    Args:
        restored: Topics from the manifest or the database.
        reports: Each broker's report of its logs.
        remote: Partitions with remote segments.
        excluded: Ids of deleted topics and of other clusters' topics.
        unproven: Ids whose remote segments may be another cluster's. Only a local log or the
            journal shows that they are this cluster's.
        journal: Partitions in the rebuilt journal.
        forgotten_ms: Topics that were deleted up to this time may be missing from `excluded`. So a
            topic that is not restored, and has been idle since then, counts as deleted.
    """
    by_id = gather_evidence(restored, reports, remote, journal)
    ids_with_regular_logs = {candidate.topic_id for candidate in by_id.values() if candidate.local}
    by_name: dict[str, list[TopicEvidence]] = defaultdict(list)
    for candidate in by_id.values():
        candidate.local |= candidate.strays  # The needed strays take the place of regular logs.
        # A topic without a local log or a journal is foreign in two cases: its segments are
        # unproven, or a leader has announced itself. Unless the topic is restored, that leader can
        # only be an Apache Kafka broker.
        foreign = not (candidate.local or candidate.journal) and (
            candidate.topic_id in unproven
            or any(part.has_leader for part in candidate.remote.values())
        )
        is_deleted = candidate.topic_id in excluded or (
            forgotten_ms > 0 and candidate.was_idle_since(forgotten_ms + _USUAL_SKEW_MS)
        )
        if candidate.restored or not (foreign or is_deleted):
            by_name[collision_name(candidate.name)].append(candidate)
    return [
        max(by_name[name], key=lambda candidate: _precedence(candidate, ids_with_regular_logs))
        for name in sorted(by_name)
    ]


def gather_evidence(
    restored: Sequence[TopicInfo],
    reports: Sequence[LogReport],
    remote: Iterable[RemotePartition],
    journal: Iterable[JournalLog],
) -> dict[KafkaUuid, TopicEvidence]:
    """Groups the restored topics, local logs, remote segments and journal logs by topic id.

    A local log without a topic id is matched by name to a restored topic, or else ignored. Strays
    that could be adopted are listed in `strays`, but are not in `local` yet.
    """
    by_id = {
        topic.topic_id: TopicEvidence(topic_id=topic.topic_id, name=topic.name, restored=topic)
        for topic in restored
    }
    ids_by_name = {topic.name: topic.topic_id for topic in restored}

    def evidence(topic_id: KafkaUuid, name: str) -> TopicEvidence:
        return by_id.setdefault(topic_id, TopicEvidence(topic_id=topic_id, name=name))

    for report in reports:
        for log in report.logs:
            topic_id = KafkaUuid.parse(log.topic_id) if log.topic_id else ids_by_name.get(log.topic)
            if topic_id is not None:
                holders = evidence(topic_id, log.topic).local.setdefault(log.partition, {})
                holders[report.broker_id] = log
    for partition in remote:
        evidence(partition.topic_id, partition.topic).remote[partition.partition] = partition
    for rebuilt in journal:
        evidence(rebuilt.topic_id, rebuilt.topic).journal[rebuilt.partition] = rebuilt
    for broker_id, log in _strays(reports):
        _consider_stray(evidence(KafkaUuid.parse(log.topic_id), log.topic), broker_id, log)
    return by_id


def _strays(reports: Sequence[LogReport]) -> list[tuple[int, LocalLog]]:
    return [(report.broker_id, log) for report in reports for log in report.strays if log.topic_id]


def _consider_stray(topic: TopicEvidence, broker_id: int, log: LocalLog) -> None:
    """Adds a stray log to the topic's `strays` if the partition should continue from it.

    That is so if the stray has records, all regular logs of the partition are empty, and the remote
    segments are not from a later leader epoch than the stray. A coordinated topic needs no strays,
    because its records are not on brokers' disks.
    """
    if topic.is_coordinated:
        return
    remote = topic.remote.get(log.partition)
    are_regular_logs_empty = all(
        regular_log.empty for regular_log in topic.local.get(log.partition, {}).values()
    )
    if (
        are_regular_logs_empty
        and not log.empty
        and (remote is None or remote.leader_epoch <= log.leader_epoch)
    ):
        topic.strays.setdefault(log.partition, {})[broker_id] = log


def _precedence(topic: TopicEvidence, in_use: Collection[KafkaUuid]) -> tuple[int, int, int, bool]:
    """Returns the sort key of one of several topic ids that share a name. The highest key wins.

    The key is the tuple (rank, time of the last write, time of the last copy to the store, is
    restored). Deleting a topic removes its local logs at once and its remote segments later, so an
    id with logs ranks above one that has only segments.

    Several ids can have logs, because a broker that was down keeps the log of a deleted topic. An
    id that is not restored was most likely created after the manifest, and should then win. So
    `_CLOCK_TOLERANCE_MS` is added to the time of its last write. The id still loses if its logs are
    much older, as when it was deleted so long ago that metadata has forgotten the deletion.

    Args:
        topic: The evidence of the id.
        in_use: Ids that have a log that is not a stray.
    """
    is_restored = topic.restored is not None
    written_ms = max((log.modified_ms for log in topic.logs), default=0)
    copied_ms = max((remote.copied_ms for remote in topic.remote.values()), default=0)
    journaled_ms = max([copied_ms, *(journal.written_ms for journal in topic.journal.values())])
    if topic.journal and not is_restored:
        # The id is a coordinated topic that is newer than the manifest. Its journal counts as logs.
        return _RANK_HAS_LOGS, max(written_ms, journaled_ms) + _CLOCK_TOLERANCE_MS, copied_ms, False
    if topic.journal:
        copied_ms = journaled_ms  # For a restored topic, a write to the journal counts as a copy.
    if topic.topic_id in in_use or (is_restored and topic.local):
        return (
            _RANK_HAS_LOGS,
            written_ms + (0 if is_restored else _CLOCK_TOLERANCE_MS),
            copied_ms,
            is_restored,
        )
    # A broker made a log a stray in favour of another topic of that name, so strays rank last.
    return (
        _RANK_ONLY_STRAYS if topic.local else _RANK_NO_LOCAL_LOGS,
        written_ms,
        copied_ms,
        is_restored,
    )


def recovered_topics(topics: Sequence[TopicEvidence], brokers: Sequence[int]) -> list[TopicInfo]:
    """Builds leaderless topics whose replicas include every broker that holds a log.

    A topic gets partitions up to the highest number in its evidence. The list of `brokers` is
    rotated for each partition, which spreads the replicas that must be added.
    """
    rotations = count()
    recovered = []
    for topic in topics:
        restored_partitions = topic.restored.partitions if topic.restored else ()
        highest_partition = max(
            [len(restored_partitions) - 1, *topic.local, *topic.remote, *topic.journal]
        )
        # The replication factor is the restored one, or else the most holders of any partition.
        factor = (
            len(restored_partitions[0].replicas)
            if restored_partitions
            else max(map(len, topic.local.values()), default=1)
        )
        partitions = []
        for number in range(highest_partition + 1):
            start = next(rotations) % (len(brokers) or 1)
            partitions.append(
                _partition(topic, number, factor, [*brokers[start:], *brokers[:start]])
            )
        recovered.append(
            TopicInfo(
                topic_id=topic.topic_id,
                name=topic.name,
                partitions=tuple(partitions),
                configs=recovered_configs(topic),
            )
        )
    return recovered


def _partition(
    topic: TopicEvidence, number: int, default_factor: int, brokers: Sequence[int]
) -> PartitionInfo:
    """Builds one leaderless partition of a recovered topic.

    Its replicas are the holders of its logs. They are filled up to the replication factor, first
    with the restored replicas and then in the order of `brokers`. Its epochs lie `EPOCH_GAP` above
    any that the evidence shows. Unless the topic is coordinated, several replicas must compare
    their logs before one of them leads.
    """
    restored = topic.restored.partition(number) if topic.restored else None
    holders = topic.local.get(number, {})
    restored_replicas = restored.replicas if restored else ()
    # All `brokers`, with the restored replicas first.
    brokers_by_preference = [
        broker_id
        for broker_id in dict.fromkeys([*restored_replicas, *brokers])
        if broker_id in brokers
    ]
    # The holders are replicas in any case. The first other brokers fill the places that are left.
    vacancies = max(0, (len(restored_replicas) or default_factor) - len(holders))
    members = {
        *holders,
        *[broker_id for broker_id in brokers_by_preference if broker_id not in holders][:vacancies],
    }
    sources = [restored, topic.remote.get(number), topic.journal.get(number), *holders.values()]
    leader_epoch = max((source.leader_epoch for source in sources if source is not None), default=0)
    replicas = tuple(broker_id for broker_id in brokers_by_preference if broker_id in members)
    if topic.is_coordinated:
        replicas = replicas[:1]  # The first broker to register becomes its home.
    partition = PartitionInfo(
        partition=number,
        replicas=replicas,
        isr=replicas,
        leader=NO_LEADER,
        leader_epoch=leader_epoch + EPOCH_GAP,
        partition_epoch=max(leader_epoch, restored.partition_epoch if restored else 0) + EPOCH_GAP,
        shard=restored.shard if restored else FIRST_SHARD,
    )
    return partition if topic.is_coordinated else leadership.recovering(partition)


def recovered_configs(topic: TopicEvidence) -> dict[str, str]:
    """Returns the configs with which a topic serves all the records that were found.

    The restored configs are adjusted to the kind of topic that the evidence shows, and the topic's
    expiration is paused.
    """
    configs = dict(topic.restored.configs) if topic.restored else {}
    if topic.has_needless_copies:
        # A conversion began after the manifest, but the disks have all that it copied. So the
        # topic stays classic.
        configs.pop(_TIERED, None)
    elif topic.has_missed_conversion:
        # The remote segments may be the only copy of some records. A compacted topic reads remote
        # segments only during a conversion, so mark the topic as converting.
        configs |= {DISKLESS_ENABLE: "true", _TIERED: "true", CONVERSION: str(Conversion())}
    elif topic.shows_tiering:
        configs[_TIERED] = "true"
    if topic.journal:
        # A linked topic enters the journal only through its promotion, which ends the link.
        configs.pop(LINKED, None)
    if topic.is_coordinated:
        configs = requested_configs(configs)
        configs |= {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator", _TIERED: "true"}
    elif any(log.diskless for log in topic.logs):  # The logs show a leader-based topic.
        configs[_TIERED] = "true"
        configs |= implied_configs(configs, before={DISKLESS_ENABLE: "true"})
    if not topic.restored and (topic.journal or not topic.local):
        # Only the bucket has this topic, so its retention is unknown. It may even be another
        # cluster's, since older segments do not name their cluster. So nothing may expire.
        configs |= _KEEP_FOREVER
    return configs | {EXPIRATION_PAUSED: "true"}
