"""Builds a picture of the Apache Kafka clusters from three sources.

- *Reports*: Aquifer's plugin on each broker reports its tiered replicas to the metadata service. A
  broker without a recent report is *silent*.
- *Answers* (`asked`): what the admin API of the cluster at `--bootstrap` says. They are newer than
  the reports.
- *Stored topics*: those of which the metadata service has remote segments, even if no cluster tiers
  them.
"""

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
    """Returns all Apache Kafka clusters, with all their topics or only those called `topic`.

    `nodes` is the metadata of Aquifer's broker nodes. If `logs` is false, Kafka is not asked for
    offsets and sizes, so only the reported ones are known.

    Raises:
        AquiferError: the metadata service failed. A failure of Kafka is returned as `problem`.
    """
    stored_topics = await session.metadata.kafka_topics(topic or "")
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
        cluster_id: _cluster(
            cluster_id, reports.get(cluster_id, ()), answers.get(cluster_id), topic
        )
        for cluster_id in {*reports, *answers}
    }
    # Add the topics that still have remote segments, although no cluster tiers them.
    known_topics = (known for cluster in clusters.values() for known in cluster.topics)
    tiered_ids = {known.topic_id for known in known_topics if known.is_tiered}
    if only_stored := [stored for stored in stored_topics if stored.topic_id not in tiered_ids]:
        partition_numbers = defaultdict(list)
        for where in await session.metadata.remote_partitions(topic or ""):
            partition_numbers[str(where.topic_id)].append(where.partition)
        _add_stored(clusters, only_stored, partition_numbers)
    return Apache(
        clusters=[clusters[cluster_id] for cluster_id in sorted(clusters)], problem=problem
    )


async def _ask(
    session: Session,
    nodes: Snapshot,
    topic: str | None,
    reports: Mapping[str, Sequence[ReportedBroker]],
    *,
    logs: bool,
) -> Asked | None:
    """Asks the cluster at `--bootstrap` about its topics and its brokers' configs.

    `reports` has the brokers' reports by cluster id. Returns None if no Kafka option was given, or
    if the options name no Apache Kafka cluster.
    """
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
        # A view of all topics compares the brokers, so it needs every broker's configs. For one
        # topic, configs are needed only to learn which metadata manager a silent broker uses.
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
    """Merges one cluster's reports with its answers, for all topics or only those called `name`.

    `asked` is None unless this is the cluster at `--bootstrap`.
    """
    leaders = leaders_of(reports)
    # A silent broker's last report may be outdated, so it is used only if Kafka was not asked.
    trusted = [broker for broker in reports if asked is None or is_reporting(broker)]
    reported_replicas = _replicas_by_topic(trusted, name)
    described = {str(info.topic_id): info for info in asked.snapshot.topics} if asked else {}
    topics = []
    for topic_id in reported_replicas.keys() | described.keys():
        answers = asked if topic_id in described else None
        replicas = reported_replicas.get(topic_id, {})
        info = described.get(topic_id) or _reported_topic(replicas, leaders)
        topics.append(_merged_topic(cluster_id, info, replicas, leaders, answers))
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


def _replicas_by_topic(
    reports: Iterable[ReportedBroker], name: str | None
) -> dict[str, dict[int, list[Replica]]]:
    """Groups the reported replicas by topic id and then by partition number.

    If `name` is given, only the topics with that name are included.
    """
    grouped: dict[str, dict[int, list[Replica]]] = {}
    for broker in reports:
        for replica in replicas_of(broker):
            if name in (None, replica.topic.name):
                by_partition = grouped.setdefault(replica.topic.topic_id, {})
                by_partition.setdefault(replica.state.partition, []).append(replica)
    return grouped


def _merged_topic(
    cluster_id: str,
    info: TopicInfo,
    replicas: Mapping[int, Sequence[Replica]],
    leaders: Mapping[tuple[str, int], Replica],
    asked: Asked | None,
) -> ApacheTopic:
    """Builds a topic from the reports of its replicas and from Kafka's answers.

    Args:
        replicas: the topic's reported replicas by partition number; empty if none is reported.
        leaders: the replicas that report themselves as leaders, by topic id and partition.
        asked: None unless Kafka has described this topic.
    """
    configs = asked.settings.get(info.name) if asked else None
    if configs and configs.get(REMOTE_STORAGE_ENABLE) == "true":
        # Kafka expires remote segments even if the policy is empty.
        configs = {**configs, "cleanup.policy": configs.get("cleanup.policy") or "delete"}
    if configs is None and replicas:
        # The configs are unknown, but the plugin reports only tiered topics.
        info = replace(info, configs={**info.configs, REMOTE_STORAGE_ENABLE: "true"})
    logs = [
        _log(info, partition, replicas.get(partition.partition, ()), leaders, asked)
        for partition in info.partitions
    ]
    settings = None if configs is None else retention_of(configs, {})
    return ApacheTopic(cluster_id=cluster_id, info=info, logs=logs, settings=settings)


def _with_unknown_segments(cluster: ApacheCluster) -> Iterator[ApacheTopic]:
    """Yields the topics of an asked cluster, with `why_segments_unknown` set where it applies.

    The metadata service knows only the segments of brokers that use Aquifer's metadata manager
    (RLMM). A tiered topic's segments are therefore unknown if a broker of the topic uses another
    manager, or if no broker is known to use Aquifer's.
    """
    with_our_manager = cluster.brokers_on_service
    with_other_manager = {
        broker_id
        for broker_id, configs in cluster.configs.items()
        if has_other_metadata_manager(configs)
    }
    has_only_other_managers = bool(with_other_manager) and not with_our_manager
    for topic in cluster.topics:
        reason = None
        if with_other_manager & topic.replicas or has_only_other_managers:
            reason = (
                f"Apache Kafka keeps the segment metadata of topic {topic.name} with another "
                "manager than Aquifer's"
            )
        elif not (with_our_manager or cluster.reports):
            reason = f"no broker of topic {topic.name} is known to use Aquifer's metadata manager"
        yield replace(topic, why_segments_unknown=reason) if reason and topic.is_tiered else topic


def _brokers(reports: Sequence[ReportedBroker], asked: Asked | None) -> Iterator[BrokerInfo]:
    """Yields a cluster's live brokers, and then those that are down.

    If Kafka was asked, its list says which brokers are alive. Otherwise those that report are.
    """
    # A silent broker counts as down until `aquifer kafka forget` removes its report.
    down = {broker.report.broker_id for broker in missed_brokers(reports)}
    if asked is None:
        for broker in filter(is_reporting, reports):
            yield BrokerInfo(broker_id=broker.report.broker_id, incarnation="")
    else:
        yield from asked.snapshot.brokers
        # Kafka lists only live brokers, so a broker that has a replica but is not listed is down.
        partitions = (info for topic in asked.snapshot.topics for info in topic.partitions)
        down |= {broker_id for partition in partitions for broker_id in partition.replicas}
        down -= {broker.broker_id for broker in asked.snapshot.brokers}
    for broker_id in down:
        yield BrokerInfo(broker_id=broker_id, incarnation="", alive=False)


def _reported_topic(
    replicas_by_partition: Mapping[int, Sequence[Replica]],
    leaders: Mapping[tuple[str, int], Replica],
) -> TopicInfo:
    """Describes a topic from the reports of its replicas alone, which are given by partition number.

    `leaders` is keyed by topic id and partition. Reports do not name the in-sync replicas.
    """
    topic = next(iter(replicas_by_partition.values()))[0].topic
    partitions = []
    for number, replicas in sorted(replicas_by_partition.items()):
        leader = leaders.get((topic.topic_id, number))
        info = PartitionInfo(
            partition=number,
            replicas=tuple(replica.broker.report.broker_id for replica in replicas),
            isr=(),
            leader=leader.broker.report.broker_id if leader else -1,
            leader_epoch=leader.state.led.leader_epoch if leader else 0,
        )
        partitions.append(info)
    topic_id = KafkaUuid.parse(topic.topic_id)
    return TopicInfo(topic_id=topic_id, name=topic.name, partitions=tuple(partitions))


def _log(
    topic: TopicInfo,
    partition: PartitionInfo,
    replicas: Iterable[Replica],
    leaders: Mapping[tuple[str, int], Replica],
    asked: Asked | None,
) -> ApacheLog:
    """Combines the reports of a partition's replicas with Kafka's answers, which take precedence.

    `leaders` has the replicas that report themselves as leaders, by topic id and partition. Such a
    report is ignored if it is not from `partition.leader`.
    """
    key = topic.name, partition.partition
    leader_replica = leaders.get((str(topic.topic_id), partition.partition))
    if leader_replica and leader_replica.broker.report.broker_id != partition.leader:
        leader_replica = None
    # `state.led` is the part of a report that only a leader has, with the log's offsets.
    offsets = leader_replica.state.led if leader_replica else None
    end_offset = leader_replica.state.log_end_offset if leader_replica else 0
    if asked and key in asked.offsets:
        answered, end_offset = asked.offsets[key]
        offsets = _with_offsets(offsets, answered)
    sizes = {log.broker.report.broker_id: log.state.disk_bytes for log in replicas}
    return ApacheLog(
        where=topic.id_of(partition.partition),
        leader=partition.leader,
        offsets=offsets,
        end_offset=end_offset,
        sizes=sizes | dict(asked.sizes.get(key, {})) if asked else sizes,
        growth=asked.growth.get(key) if asked else None,
        reported=leader_replica,
    )


def _with_offsets(reported: ReportedLog | None, newer: ReportedLog) -> ReportedLog:
    """Returns a copy of the leader's report, updated with the `newer` offsets from ListOffsets."""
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
    """Adds to `clusters` the topics that have remote segments, but that no cluster says it tiers.

    A topic goes to the cluster that its stored row names, or else to a cluster that knows its id,
    or else to the cluster with the empty id.

    A topic is marked `is_left` if its cluster has evidently left the segments behind. That takes
    current information, from an answer or a recent report, and no broker that is deleting segments.

    Args:
        numbers: the numbers of the partitions that the metadata service knows, by topic id.
    """
    topics_by_cluster = {
        cluster_id: {known.topic_id: known for known in clusters[cluster_id].topics}
        for cluster_id in clusters
    }
    for row in stored:
        clusters_with_topic = (
            cluster_id for cluster_id, topics in topics_by_cluster.items() if row.topic_id in topics
        )
        owner_id = row.cluster_id or next(clusters_with_topic, "")
        cluster = clusters.setdefault(owner_id, ApacheCluster(cluster_id=owner_id))
        known = topics_by_cluster.setdefault(owner_id, {})
        topic = known.get(row.topic_id) or _stored_topic(row, sorted(numbers.get(row.topic_id, ())))
        running = [broker.report for broker in cluster.reports if is_reporting(broker)]
        is_deleting = any(report.pending_deletions for report in running)
        # Kafka has the topic but has not shown its configs, so it may well be tiered.
        is_undescribed = row.topic_id in known and topic.settings is None
        has_current_information = cluster.is_asked or bool(running)
        is_left = has_current_information and not is_deleting and not is_undescribed
        known[row.topic_id] = replace(topic, is_left=is_left, is_restored=row.is_restored)
    for cluster_id, known in topics_by_cluster.items():
        ordered = sorted(known.values(), key=lambda topic: (topic.name, topic.topic_id))
        clusters[cluster_id] = replace(clusters[cluster_id], topics=ordered)


def _stored_topic(stored: KafkaTopic, partition_numbers: Sequence[int]) -> ApacheTopic:
    """Describes a topic of which only remote segments are known, in the given partitions."""
    info = TopicInfo(
        topic_id=KafkaUuid.parse(stored.topic_id),
        name=stored.name,
        partitions=tuple(
            PartitionInfo(partition=n, replicas=(), isr=(), leader=-1) for n in partition_numbers
        ),
        configs={REMOTE_STORAGE_ENABLE: "true"},
    )
    logs = [ApacheLog(where=info.id_of(number)) for number in partition_numbers]
    return ApacheTopic(cluster_id=stored.cluster_id, info=info, logs=logs)
