"""Joins the plugin's reports, Kafka's answers and the topics that have segments."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaTopic, ReportedLog
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.errors import AquiferError
from aquifer_rpc.kafka_reports import (
    Replica,
    ReportedBroker,
    is_reporting,
    leaders_of,
    missed_brokers,
    replicas_of,
)

from aquifer_admin.apache.view import Apache, ApacheCluster, ApacheLog, ApacheTopic, Asked
from aquifer_admin.cluster.lookup import read_remote_partitions
from aquifer_admin.cluster.reports import read_kafka_topics, read_reports
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.services.connection import KafkaOptions, Session


async def read_apache(
    session: Session, nodes: pb.ClusterSnapshot, topic: str | None = None, *, logs: bool = True
) -> Apache:
    """All clusters, with all topics or those with a name. Without `logs`, offsets and sizes are only the reported ones.

    Raises:
        AquiferError: the metadata service failed. A failure of Kafka is the view's `problem`.
    """
    stored = await read_kafka_topics(session.metadata, topic or "")
    reports = defaultdict(list)
    for broker in await read_reports(session.metadata):
        reports[broker.report.cluster_id].append(broker)
    asked, problem = None, None
    try:
        asked = await _ask(session, nodes, topic, reports, logs=logs)
    except AquiferError as error:
        problem = error
    answers = {asked.snapshot.cluster_id: asked} if asked else {}
    clusters = {
        cluster_id: _cluster(
            cluster_id, reports.get(cluster_id, ()), answers.get(cluster_id), topic
        )
        for cluster_id in {*reports, *answers}
    }
    tiered = {
        topic.topic_id for one in clusters.values() for topic in one.topics if topic.is_tiered
    }
    if rest := [topic for topic in stored if topic.topic_id not in tiered]:
        numbers = defaultdict(list)
        for listed in await read_remote_partitions(session.metadata, topic or ""):
            numbers[listed.partition.topic_id].append(listed.partition.partition)
        _add_stored(clusters, rest, numbers)
    return Apache(
        clusters=[clusters[cluster_id] for cluster_id in sorted(clusters)], problem=problem
    )


async def _ask(
    session: Session,
    nodes: pb.ClusterSnapshot,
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
        reporting = filter(is_reporting, reports.get(asked.snapshot.cluster_id, ()))
        silent = cluster.brokers.keys() - {broker.report.broker_id for broker in reporting}
        for broker_id, configs in (await asking.ask_broker_configs(cluster, silent)).items():
            if not isinstance(configs, AquiferError):
                asked.broker_configs[broker_id] = configs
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
    described = {topic.topic_id: topic for topic in asked.snapshot.topics} if asked else {}
    topics = []
    for topic_id in held.keys() | described.keys():
        answers = asked if topic_id in described else None
        known = described.get(topic_id) or _reported_topic(held[topic_id], leaders)
        configs = answers.settings.get(known.name) if answers else None
        if configs is None and topic_id in held:
            known.configs[REMOTE_STORAGE_ENABLE] = "true"
        replicas: Mapping[int, Sequence[Replica]] = held.get(topic_id, {})
        logs = [
            _log(known, partition, replicas.get(partition.partition, ()), leaders, answers)
            for partition in known.partitions
        ]
        settings = None if configs is None else retention_of(configs, {})
        topics.append(ApacheTopic(cluster_id=cluster_id, known=known, logs=logs, settings=settings))
    return ApacheCluster(
        cluster_id=cluster_id,
        is_asked=asked is not None,
        brokers=sorted(_brokers(reports, asked), key=lambda broker: broker.broker_id),
        reports=reports,
        topics=sorted(topics, key=lambda topic: (topic.name, topic.topic_id)),
        configs=asked.broker_configs if asked else {},
    )


def _brokers(reports: Sequence[ReportedBroker], asked: Asked | None) -> Iterator[pb.Broker]:
    if asked is None:
        for broker in (*filter(is_reporting, reports), *missed_brokers(reports)):
            yield pb.Broker(broker_id=broker.report.broker_id, alive=is_reporting(broker))
        return
    yield from asked.snapshot.brokers
    partitions = (partition for topic in asked.snapshot.topics for partition in topic.partitions)
    holders = {broker_id for partition in partitions for broker_id in partition.replicas}
    # The metadata service misses a silent broker until it is forgotten.
    holders |= {broker.report.broker_id for broker in missed_brokers(reports)}
    for broker_id in holders - {broker.broker_id for broker in asked.snapshot.brokers}:
        yield pb.Broker(broker_id=broker_id)


def _reported_topic(
    held: Mapping[int, Sequence[Replica]], leaders: Mapping[tuple[str, int], Replica]
) -> pb.Topic:
    named = next(iter(held.values()))[0].topic
    topic = pb.Topic(topic_id=named.topic_id, name=named.name)
    for number, replicas in sorted(held.items()):
        leader = leaders.get((named.topic_id, number))
        topic.partitions.add(
            partition=number,
            replicas=[log.broker.report.broker_id for log in replicas],
            leader=leader.broker.report.broker_id if leader else -1,
            leader_epoch=leader.state.led.leader_epoch if leader else 0,
        )
    return topic


def _log(
    topic: pb.Topic,
    partition: pb.Partition,
    replicas: Iterable[Replica],
    leaders: Mapping[tuple[str, int], Replica],
    asked: Asked | None,
) -> ApacheLog:
    key = topic.name, partition.partition
    reported = leaders.get((topic.topic_id, partition.partition))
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
        where=TopicIdPartition(topic_id=topic.topic_id, topic=topic.name, partition=key[1]),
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
    topics = {key: {topic.topic_id: topic for topic in one.topics} for key, one in clusters.items()}
    for known in stored:
        owner = known.cluster_id or next(
            (key for key in topics if known.topic_id in topics[key]), ""
        )
        cluster = clusters.setdefault(owner, ApacheCluster(cluster_id=owner))
        own = topics.setdefault(owner, {})
        topic = own.get(known.topic_id) or _stored_topic(known, numbers.get(known.topic_id, ()))
        running = [one.report for one in cluster.reports if is_reporting(one)]
        is_left = (cluster.is_asked or bool(running)) and not any(
            one.pending_deletions for one in running
        )
        own[known.topic_id] = replace(topic, is_left=is_left, is_restored=known.is_restored)
    for key, own in topics.items():
        ordered = sorted(own.values(), key=lambda topic: (topic.name, topic.topic_id))
        clusters[key] = replace(clusters[key], topics=ordered)


def _stored_topic(stored: KafkaTopic, numbers: Sequence[int]) -> ApacheTopic:
    known = pb.Topic(
        topic_id=stored.topic_id,
        name=stored.name,
        partitions=[pb.Partition(partition=number, leader=-1) for number in numbers],
        configs={REMOTE_STORAGE_ENABLE: "true"},
    )
    logs = [
        ApacheLog(
            where=TopicIdPartition(topic_id=known.topic_id, topic=known.name, partition=number)
        )
        for number in numbers
    ]
    return ApacheTopic(cluster_id=stored.cluster_id, known=known, logs=logs)
