"""Reconciles restored topics with the brokers' disks and the remote segments, both of which may be newer."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from aquifer_core.cluster import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid
from aquifer_core.recovery import EXPIRATION_PAUSED, LocalLog

from aquifer_metadata.domain import leadership
from aquifer_metadata.domain.recovery.ports import LogReport
from aquifer_metadata.domain.topic_names import collision_name

EPOCH_GAP: Final = 100_000
"""Added to the highest epoch found, to skip epochs that clients saw but no surviving copy records."""

_TIERED: Final = "remote.storage.enable"


@dataclass(frozen=True, slots=True, kw_only=True)
class RemotePartition:
    """Summary of a partition's remote segments.

    Attributes:
        copied_ms: Time of the newest copy.
        has_leader: A leader has announced itself to this database. For an unknown topic that is an Apache Kafka broker.
    """

    topic_id: KafkaUuid
    topic: str
    partition: int
    leader_epoch: int
    copied_ms: int
    has_leader: bool = False


@dataclass(slots=True, kw_only=True)
class TopicEvidence:
    """Everything found about one topic id. `local` maps partition and broker id to the log."""

    topic_id: KafkaUuid
    name: str
    restored: TopicInfo | None = None
    local: dict[int, dict[int, LocalLog]] = field(default_factory=dict)
    remote: dict[int, RemotePartition] = field(default_factory=dict)


def select_topics(
    restored: Sequence[TopicInfo],
    reports: Sequence[LogReport],
    remote: Iterable[RemotePartition],
    excluded: Collection[KafkaUuid],
) -> list[TopicEvidence]:
    """Chooses the topics of the recovered cluster, one id per name.

    Args:
        restored: Topics from the manifest or the database.
        reports: One from each broker.
        remote: Partitions with remote segments.
        excluded: Ids of deleted topics and of other clusters' topics.
    """
    found = {
        each.topic_id: TopicEvidence(topic_id=each.topic_id, name=each.name, restored=each)
        for each in restored
    }
    ids_by_name = {each.name: each.topic_id for each in restored}

    def evidence(topic_id: KafkaUuid, name: str) -> TopicEvidence:
        return found.setdefault(topic_id, TopicEvidence(topic_id=topic_id, name=name))

    for report in reports:
        for log in report.logs:
            topic_id = KafkaUuid.parse(log.topic_id) if log.topic_id else ids_by_name.get(log.topic)
            if topic_id is not None:
                holders = evidence(topic_id, log.topic).local.setdefault(log.partition, {})
                holders[report.broker_id] = log
    for partition in remote:
        evidence(partition.topic_id, partition.topic).remote[partition.partition] = partition

    by_name: dict[str, list[TopicEvidence]] = defaultdict(list)
    for each in found.values():
        foreign = not each.local and any(part.has_leader for part in each.remote.values())
        if each.restored or not (foreign or each.topic_id in excluded):
            by_name[collision_name(each.name)].append(each)
    return [max(by_name[name], key=_precedence) for name in sorted(by_name)]


def _precedence(topic: TopicEvidence) -> tuple[bool, int, bool]:
    """Ranks the ids of a name. Deleting a topic removes its local logs at once, its remote segments later."""
    copied_ms = max((each.copied_ms for each in topic.remote.values()), default=0)
    return bool(topic.local), copied_ms, topic.restored is not None


def recovered_topics(topics: Sequence[TopicEvidence], brokers: Sequence[int]) -> list[TopicInfo]:
    """Builds leaderless topics whose replicas include every broker that holds a log."""
    turns = count()
    recovered = []
    for topic in topics:
        known = topic.restored.partitions if topic.restored else ()
        last = max([len(known) - 1, *topic.local, *topic.remote])
        factor = len(known[0].replicas) if known else max(map(len, topic.local.values()), default=1)
        partitions = []
        for number in range(last + 1):
            start = next(turns) % len(brokers)
            partitions.append(
                _partition(topic, number, factor, [*brokers[start:], *brokers[:start]])
            )
        recovered.append(
            TopicInfo(
                topic_id=topic.topic_id,
                name=topic.name,
                partitions=tuple(partitions),
                configs=_configs(topic),
            )
        )
    return recovered


def _partition(
    topic: TopicEvidence, number: int, default_factor: int, brokers: Sequence[int]
) -> PartitionInfo:
    known = topic.restored.partition(number) if topic.restored else None
    holders = topic.local.get(number, {})
    assigned = known.replicas if known else ()
    preferred = [each for each in dict.fromkeys([*assigned, *brokers]) if each in brokers]
    vacancies = max(0, (len(assigned) or default_factor) - len(holders))
    members = {*holders, *[each for each in preferred if each not in holders][:vacancies]}
    sources = [known, topic.remote.get(number), *holders.values()]
    leader_epoch = max((each.leader_epoch for each in sources if each is not None), default=0)
    replicas = tuple(each for each in preferred if each in members)
    partition = PartitionInfo(
        partition=number,
        replicas=replicas,
        isr=replicas,
        leader=NO_LEADER,
        leader_epoch=leader_epoch + EPOCH_GAP,
        partition_epoch=max(leader_epoch, known.partition_epoch if known else 0) + EPOCH_GAP,
    )
    return leadership.recovering(partition)


def _configs(topic: TopicEvidence) -> dict[str, str]:
    configs = dict(topic.restored.configs) if topic.restored else {}
    # Remote segments show that tiering was enabled, unless they remain from switching it off.
    if topic.remote and configs.get("remote.log.delete.on.disable", "").lower() != "true":
        configs[_TIERED] = "true"
    return configs | {EXPIRATION_PAUSED: "true"}
