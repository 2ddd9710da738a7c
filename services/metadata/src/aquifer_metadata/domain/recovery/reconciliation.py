"""Reconciles restored topics with the brokers' disks, the remote segments and the journal, all of
which may be newer.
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
        local: The logs to continue from, by partition and broker id.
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
        """Whether its records are in the journal, so that the brokers' logs do not count.

        It may have been converted since the manifest.
        """
        return bool(self.journal) or bool(self.restored and is_coordinated(self.restored.configs))

    @property
    def logs(self) -> list[LocalLog]:
        """The local logs of all partitions."""
        return [log for holders in self.local.values() for log in holders.values()]

    def was_idle_since(self, time_ms: int) -> bool:
        """Whether the last dated trace of the topic is from that time or earlier. False if it has none."""
        times_ms = [
            *(log.modified_ms for log in self.logs),
            *(remote.copied_ms for remote in self.remote.values()),
            *(journal.written_ms for journal in self.journal.values()),
        ]
        return 0 < max(times_ms, default=0) <= time_ms

    @property
    def shows_tiering(self) -> bool:
        """Whether the segments show that the topic is tiered.

        They do not if they may be left over from disabling tiering. Stored by 0.4.0: manifests that do not record that.
        """
        configs = self.restored.configs if self.restored else {}
        was_switched_off = is_true(configs, "remote.log.delete.on.disable")
        return bool(self.remote) and (is_true(configs, _TIERED) or not was_switched_off)

    @property
    def has_missed_conversion(self) -> bool:
        """Whether a conversion began after the manifest: the topic has segments, yet its configs
        describe a classic compacted topic.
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
        """Whether the segments of a missed conversion are redundant: every replica has their start,
        and one reaches their end.
        """
        return self.has_missed_conversion and all(map(self._is_on_disks, self.remote.values()))

    def _is_on_disks(self, remote: RemotePartition) -> bool:
        known = self.restored.partition(remote.partition) if self.restored else None
        holders = self.local.get(remote.partition, {})
        whole = {
            broker_id: log
            for broker_id, log in holders.items()
            if log.start_offset <= remote.start_offset and not (log.empty or log.diskless)
        }
        return (
            known is not None
            and remote.partition not in self.strays
            and whole.keys() >= set(known.replicas)
            # A leader rolls its log before the segments are copied.
            and any(
                log.leader_epoch >= remote.leader_epoch
                and log.active_base_offset >= remote.end_offset
                for log in whole.values()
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
    """Chooses the topics of the recovered cluster, one id per name.

    Args:
        restored: Topics from the manifest or the database.
        reports: One from each broker.
        remote: Partitions with remote segments.
        excluded: Ids of deleted topics and of other clusters' topics.
        unproven: Ids whose remote segments may be another cluster's. Only a local log or the
            journal shows that they are not.
        journal: Partitions in the rebuilt journal.
        forgotten_ms: Topics that were deleted until then may be missing from `excluded`. A topic
            that existed then and is not restored is one of them.
    """
    by_id = gather_evidence(restored, reports, remote, journal)
    in_use = {candidate.topic_id for candidate in by_id.values() if candidate.local}
    by_name: dict[str, list[TopicEvidence]] = defaultdict(list)
    for candidate in by_id.values():
        candidate.local |= candidate.strays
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
        max(by_name[name], key=lambda candidate: _precedence(candidate, in_use))
        for name in sorted(by_name)
    ]


def gather_evidence(
    restored: Sequence[TopicInfo],
    reports: Sequence[LogReport],
    remote: Iterable[RemotePartition],
    journal: Iterable[JournalLog],
) -> dict[KafkaUuid, TopicEvidence]:
    """Groups the sources of `select_topics` by topic id.

    The strays that could be adopted are not among the local logs yet.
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
    """Adopts a stray log if no broker has records of its partition, unless a later leader has copied segments."""
    if topic.is_coordinated:
        return
    remote = topic.remote.get(log.partition)
    is_needed = all(copy.empty for copy in topic.local.get(log.partition, {}).values())
    if is_needed and not log.empty and (remote is None or remote.leader_epoch <= log.leader_epoch):
        topic.strays.setdefault(log.partition, {})[broker_id] = log


def _precedence(topic: TopicEvidence, in_use: Collection[KafkaUuid]) -> tuple[int, int, int, bool]:
    """Ranks the ids of a name. Deleting a topic removes its local logs at once, its remote segments
    later.

    A broker that was down keeps the log of a deleted topic. An id that is neither restored nor
    known to be deleted was created after the manifest, unless its deletion is so old that metadata
    has forgotten it. So it wins unless its logs are clearly older.

    Args:
        topic: One of the ids.
        in_use: Ids that have a log that is not a stray.
    """
    is_restored = topic.restored is not None
    written_ms = max((log.modified_ms for log in topic.logs), default=0)
    copied_ms = max((remote.copied_ms for remote in topic.remote.values()), default=0)
    journaled_ms = max([copied_ms, *(journal.written_ms for journal in topic.journal.values())])
    if topic.journal and not is_restored:
        return 2, max(written_ms, journaled_ms) + _CLOCK_TOLERANCE_MS, copied_ms, False
    if topic.journal:
        copied_ms = journaled_ms
    if topic.topic_id in in_use or (is_restored and topic.local):
        return 2, written_ms + (0 if is_restored else _CLOCK_TOLERANCE_MS), copied_ms, is_restored
    # A broker made a log a stray in favour of another topic of that name, so strays rank last.
    return 0 if topic.local else 1, written_ms, copied_ms, is_restored


def recovered_topics(topics: Sequence[TopicEvidence], brokers: Sequence[int]) -> list[TopicInfo]:
    """Builds leaderless topics whose replicas include every broker that holds a log."""
    turns = count()
    recovered = []
    for topic in topics:
        known = topic.restored.partitions if topic.restored else ()
        last = max([len(known) - 1, *topic.local, *topic.remote, *topic.journal])
        factor = len(known[0].replicas) if known else max(map(len, topic.local.values()), default=1)
        partitions = []
        for number in range(last + 1):
            start = next(turns) % (len(brokers) or 1)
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
    known = topic.restored.partition(number) if topic.restored else None
    holders = topic.local.get(number, {})
    assigned = known.replicas if known else ()
    preferred = [
        broker_id for broker_id in dict.fromkeys([*assigned, *brokers]) if broker_id in brokers
    ]
    vacancies = max(0, (len(assigned) or default_factor) - len(holders))
    members = {
        *holders,
        *[broker_id for broker_id in preferred if broker_id not in holders][:vacancies],
    }
    sources = [known, topic.remote.get(number), topic.journal.get(number), *holders.values()]
    leader_epoch = max((source.leader_epoch for source in sources if source is not None), default=0)
    replicas = tuple(broker_id for broker_id in preferred if broker_id in members)
    if topic.is_coordinated:
        replicas = replicas[:1]  # The first broker to register becomes its home.
    partition = PartitionInfo(
        partition=number,
        replicas=replicas,
        isr=replicas,
        leader=NO_LEADER,
        leader_epoch=leader_epoch + EPOCH_GAP,
        partition_epoch=max(leader_epoch, known.partition_epoch if known else 0) + EPOCH_GAP,
        shard=known.shard if known else FIRST_SHARD,
    )
    return partition if topic.is_coordinated else leadership.recovering(partition)


def recovered_configs(topic: TopicEvidence) -> dict[str, str]:
    """Returns the settings with which a topic serves all the records that were found. Its expiration is paused."""
    configs = dict(topic.restored.configs) if topic.restored else {}
    if topic.has_needless_copies:
        configs.pop(_TIERED, None)
    elif topic.has_missed_conversion:
        # In no other state does a compacted topic read its segments, which may be the only copy.
        configs |= {DISKLESS_ENABLE: "true", _TIERED: "true", CONVERSION: str(Conversion())}
    elif topic.shows_tiering:
        configs[_TIERED] = "true"
    if topic.journal:
        configs.pop(LINKED, None)  # Only a promotion gives a linked topic its logs.
    if topic.is_coordinated:
        configs = requested_configs(configs)
        configs |= {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator", _TIERED: "true"}
    elif any(log.diskless for log in topic.logs):
        configs[_TIERED] = "true"
        configs |= implied_configs(configs, before={DISKLESS_ENABLE: "true"})
    if not topic.restored and (topic.journal or not topic.local):
        # Only the bucket has this topic, and older segments do not even name their cluster, so nothing may expire.
        configs |= _KEEP_FOREVER
    return configs | {EXPIRATION_PAUSED: "true"}
