"""Joins the plugin's reports, Kafka's answers and the topics that have segments."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaTopic, ReportedLog
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.kafka_reports import (
    Replica,
    ReportedBroker,
    is_reporting,
    leaders_of,
    missed_brokers,
    replicas_of,
)

from aquifer_admin.apache.managers import has_other_metadata_manager
from aquifer_admin.apache.model import Apache, ApacheCluster, ApacheLog, ApacheTopic, Asked
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.services.connection import KafkaOptions, Session
from aquifer_admin.services.metadata import Snapshot


async def read_apache(
    session: Session, nodes: Snapshot, topic: str | None = None, *, logs: bool = True
) -> Apache:
    """Reads all Apache Kafka clusters, with all topics or those with a name.

    Without `logs`, offsets and sizes are only the reported ones.

    Raises:
        AquiferError: the metadata service failed. A failure of Kafka is returned as `problem`.
    """
    stored = await session.metadata.kafka_topics(topic or "")
    reports = defaultdict(list)
    for broker in await session.metadata.kafka_reports():
        reports[broker.report.cluster_id].append(broker)
    asked, problem = None, None
    try:
        asked = await _ask(session, nodes, topic, reports, logs=logs)
    except AquiferError as error:
        problem = error
    answers = {asked.cluster_id: asked} if asked else {}
    clusters = {
        key: _cluster(key, reports.get(key, ()), answers.get(key), topic)
        for key in {*reports, *answers}
    }
    topics = (topic for cluster in clusters.values() for topic in cluster.topics)
    tiered = {topic.topic_id for topic in topics if topic.is_tiered}
    if rest := [topic for topic in stored if topic.topic_id not in tiered]:
        numbers = defaultdict(list)
        for where in await session.metadata.remote_partitions(topic or ""):
            numbers[str(where.topic_id)].append(where.partition)
        _add_stored(clusters, rest, numbers)
    return Apache(clusters=[clusters[key] for key in sorted(clusters)], problem=problem)


async def _ask(
    session: Session,
    nodes: Snapshot,
    topic: str | None,
    reports: Mapping[str, Sequence[ReportedBroker]],
    *,
    logs: bool,
) -> Asked | None:
    if session.options.kafka == KafkaOptions():
        return None
    # Imported on use: the Kafka clients would slow down the start of every command.
    from aquifer_admin.apache import asking  # noqa: PLC0415

    async with asking.connect_to_apache(session, nodes) as cluster:
        if cluster is None:
            return None
        asked = await asking.ask_cluster(cluster, topic, logs=logs)
        reporting = filter(is_reporting, reports.get(asked.cluster_id, ()))
        silent = cluster.brokers.keys() - {broker.report.broker_id for broker in reporting}
        # Brokers are compared with each other only for the whole cluster.
        wanted = cluster.brokers.keys() if topic is None else silent
        for broker_id, configs in (await cluster.broker_configs(wanted)).items():
            if not isinstance(configs, AquiferError):
                asked.broker_configs[broker_id] = configs
        if topic is None:
            asked.metadata_levels = await asking.ask_metadata_levels(cluster, list(cluster.brokers))
        return asked


def _cluster(
    cluster_id: str, reports: Sequence[ReportedBroker], asked: Asked | None, name: str | None
) -> ApacheCluster:
    leaders = leaders_of(reports)
    # Kafka knows better what a silent broker has.
    trusted = [broker for broker in reports if asked is None or is_reporting(broker)]
    held: defaultdict[str, defaultdict[int, list[Replica]]] = defaultdict(lambda: defaultdict(list))
    for replica in (replica for broker in trusted for replica in replicas_of(broker)):
        if name in (None, replica.topic.name):
            held[replica.topic.topic_id][replica.state.partition].append(replica)
    described = {str(info.topic_id): info for info in asked.snapshot.topics} if asked else {}
    topics = []
    for topic_id in held.keys() | described.keys():
        answers = asked if topic_id in described else None
        info = described.get(topic_id) or _reported_topic(held[topic_id], leaders)
        configs = answers.settings.get(info.name) if answers else None
        if configs and configs.get(REMOTE_STORAGE_ENABLE) == "true":
            # Kafka expires remote segments even if the policy is empty.
            configs = {**configs, "cleanup.policy": configs.get("cleanup.policy") or "delete"}
        if configs is None and topic_id in held:
            info = replace(info, configs={**info.configs, REMOTE_STORAGE_ENABLE: "true"})
        replicas: Mapping[int, Sequence[Replica]] = held.get(topic_id, {})
        logs = [
            _log(info, partition, replicas.get(partition.partition, ()), leaders, answers)
            for partition in info.partitions
        ]
        settings = None if configs is None else retention_of(configs, {})
        topics.append(ApacheTopic(cluster_id=cluster_id, info=info, logs=logs, settings=settings))
    cluster = ApacheCluster(
        cluster_id=cluster_id,
        is_asked=asked is not None,
        brokers=sorted(_brokers(reports, asked), key=lambda broker: broker.broker_id),
        reports=reports,
        topics=sorted(topics, key=lambda topic: (topic.name, topic.topic_id)),
        configs=asked.broker_configs if asked else {},
        metadata_levels=asked.metadata_levels if asked else {},
    )
    return replace(cluster, topics=list(_with_unknown_segments(cluster))) if asked else cluster


def _with_unknown_segments(cluster: ApacheCluster) -> Iterator[ApacheTopic]:
    """Marks the tiered topics of an asked cluster whose segments the metadata service does not
    keep, or keeps only for some replicas.
    """
    ours = cluster.brokers_on_service
    others = {
        key for key, configs in cluster.configs.items() if has_other_metadata_manager(configs)
    }
    for topic in cluster.topics:
        reason = None
        if others & topic.replicas or (others and not ours):
            reason = (
                f"Apache Kafka keeps the segment metadata of topic {topic.name} with another "
                "manager than Aquifer's"
            )
        elif not (ours or cluster.reports):
            reason = f"no broker of topic {topic.name} is known to use Aquifer's metadata manager"
        yield replace(topic, why_segments_unknown=reason) if reason and topic.is_tiered else topic


def _brokers(reports: Sequence[ReportedBroker], asked: Asked | None) -> Iterator[BrokerInfo]:
    # The metadata service misses a silent broker until it is forgotten.
    down = {broker.report.broker_id for broker in missed_brokers(reports)}
    if asked is None:
        for broker in filter(is_reporting, reports):
            yield BrokerInfo(broker_id=broker.report.broker_id, incarnation="")
    else:
        yield from asked.snapshot.brokers
        partitions = (info for topic in asked.snapshot.topics for info in topic.partitions)
        down |= {broker_id for partition in partitions for broker_id in partition.replicas}
        down -= {broker.broker_id for broker in asked.snapshot.brokers}
    for broker_id in down:
        yield BrokerInfo(broker_id=broker_id, incarnation="", alive=False)


def _reported_topic(
    held: Mapping[int, Sequence[Replica]], leaders: Mapping[tuple[str, int], Replica]
) -> TopicInfo:
    named = next(iter(held.values()))[0].topic
    partitions = []
    for number, replicas in sorted(held.items()):
        leader = leaders.get((named.topic_id, number))
        info = PartitionInfo(
            partition=number,
            replicas=tuple(replica.broker.report.broker_id for replica in replicas),
            isr=(),
            leader=leader.broker.report.broker_id if leader else -1,
            leader_epoch=leader.state.led.leader_epoch if leader else 0,
        )
        partitions.append(info)
    topic_id = KafkaUuid.parse(named.topic_id)
    return TopicInfo(topic_id=topic_id, name=named.name, partitions=tuple(partitions))


def _log(
    topic: TopicInfo,
    partition: PartitionInfo,
    replicas: Iterable[Replica],
    leaders: Mapping[tuple[str, int], Replica],
    asked: Asked | None,
) -> ApacheLog:
    key = topic.name, partition.partition
    reported = leaders.get((str(topic.topic_id), partition.partition))
    if reported and reported.broker.report.broker_id != partition.leader:
        reported = None
    offsets, end_offset = (
        (reported.state.led, reported.state.log_end_offset) if reported else (None, 0)
    )
    if asked and key in asked.offsets:
        newer, end_offset = asked.offsets[key]
        offsets = _with_offsets(offsets, newer)
    sizes = {log.broker.report.broker_id: log.state.disk_bytes for log in replicas}
    return ApacheLog(
        where=topic.id_of(partition.partition),
        leader=partition.leader,
        offsets=offsets,
        end_offset=end_offset,
        sizes=sizes | dict(asked.sizes.get(key, {})) if asked else sizes,
        growth=asked.growth.get(key) if asked else None,
        reported=reported,
    )


def _with_offsets(reported: ReportedLog | None, newer: ReportedLog) -> ReportedLog:
    if reported is None:
        return newer
    joined = ReportedLog()
    joined.CopyFrom(reported)
    joined.log_start_offset = newer.log_start_offset
    joined.local_log_start_offset = newer.local_log_start_offset
    joined.last_stable_offset = newer.last_stable_offset
    joined.highest_remote_offset = max(reported.highest_remote_offset, newer.highest_remote_offset)
    return joined


def _add_stored(
    clusters: dict[str, ApacheCluster],
    stored: Sequence[KafkaTopic],
    numbers: Mapping[str, Sequence[int]],
) -> None:
    """Adds topics that have segments, and that no cluster says it tiers."""
    topics = {key: {own.topic_id: own for own in clusters[key].topics} for key in clusters}
    for row in stored:
        owner = row.cluster_id or next((key for key in topics if row.topic_id in topics[key]), "")
        cluster = clusters.setdefault(owner, ApacheCluster(cluster_id=owner))
        own = topics.setdefault(owner, {})
        topic = own.get(row.topic_id) or _stored_topic(row, sorted(numbers.get(row.topic_id, ())))
        running = [broker.report for broker in cluster.reports if is_reporting(broker)]
        is_deleting = any(report.pending_deletions for report in running)
        # Kafka has the topic but has not shown its configs, so it may well be tiered.
        is_undescribed = row.topic_id in own and topic.settings is None
        is_left = (cluster.is_asked or bool(running)) and not (is_deleting or is_undescribed)
        own[row.topic_id] = replace(topic, is_left=is_left, is_restored=row.is_restored)
    for key, own in topics.items():
        ordered = sorted(own.values(), key=lambda topic: (topic.name, topic.topic_id))
        clusters[key] = replace(clusters[key], topics=ordered)


def _stored_topic(stored: KafkaTopic, numbers: Sequence[int]) -> ApacheTopic:
    info = TopicInfo(
        topic_id=KafkaUuid.parse(stored.topic_id),
        name=stored.name,
        partitions=tuple(
            PartitionInfo(partition=n, replicas=(), isr=(), leader=-1) for n in numbers
        ),
        configs={REMOTE_STORAGE_ENABLE: "true"},
    )
    logs = [ApacheLog(where=info.id_of(number)) for number in numbers]
    return ApacheTopic(cluster_id=stored.cluster_id, info=info, logs=logs)
