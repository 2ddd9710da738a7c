"""Asks Apache Kafka's admin API for brokers, topics, settings, offsets and sizes.

The answers are collected in an `Asked`. A *log* is the log of one partition.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final
from uuid import UUID

from aquifer.broker.v1.broker_log_service_pb2 import LogGrowth
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_client.kafka.reads import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    TOPIC_RESOURCE,
    describe_configs,
)
from aquifer_core.bounds.console import CONSOLE_TOPIC_GROUPS
from aquifer_core.cluster_metadata.topology import BrokerInfo, Endpoint, PartitionInfo, TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError, PreconditionError, UnavailableError
from aquifer_core.ids import KafkaUuid
from confluent_kafka import KafkaError

from aquifer_admin.apache.model import Asked
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.cluster.topic_settings import Setting, Source
from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, connect
from aquifer_admin.kafka.failures import refusal
from aquifer_admin.kafka.groups import SHARE, Group, list_group_ids, read_groups
from aquifer_admin.kafka.positions import GroupOffset, TopicPositions
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

_SET_ON_TOPIC: Final = 1
_SOURCES: Final = {
    _SET_ON_TOPIC: Source.TOPIC,
    2: Source.DYNAMIC_BROKER,
    3: Source.DYNAMIC_CLUSTER,
    4: Source.BROKER_FILE,
}
"""By the number of Kafka's `ConfigSource`."""
_TOPICS_AT_ONCE: Final = 200
_EPOCH_MS: Final = 0
"""The earliest timestamp, for which ListOffsets finds a log's first record and its time."""
_TIERING_KEYS: Final = (
    *(REMOTE_STORAGE_ENABLE, "remote.log.copy.disable", "cleanup.policy"),
    *("remote.log.delete.on.disable", "unclean.leader.election.enable"),
    *(
        f"{prefix}.{unit}"
        for prefix in ("retention", "local.retention", "segment", "remote.copy.lag")
        for unit in ("ms", "bytes")
    ),
)


@asynccontextmanager
async def connect_to_apache(
    session: Session, nodes: Snapshot
) -> AsyncIterator[KafkaCluster | None]:
    """Yields a connection to the Apache Kafka cluster at `--bootstrap`.

    Yields None if the option was not given, or if it points to Aquifer's broker nodes, whose
    metadata is `nodes`.
    """
    given = session.options.kafka
    settings = ClientSettings.read(given.bootstrap, given.command_config, given.properties)
    node_addresses = {
        (endpoint.host, endpoint.port) for node in nodes.brokers for endpoint in node.endpoints
    }
    if not settings.bootstrap or node_addresses.intersection(settings.bootstrap):
        yield None
        return
    async with connect(session, settings) as cluster:
        # `--bootstrap` may be another name for the broker nodes. An equal cluster id does not prove
        # that, because broker nodes that have recovered an Apache Kafka cluster have its id too.
        has_same_id = cluster.cluster_id == nodes.cluster_id
        is_broker_nodes = has_same_id and not node_addresses.isdisjoint(cluster.brokers.values())
        yield None if is_broker_nodes else cluster


async def ask_cluster(cluster: KafkaCluster, topic: str | None, *, logs: bool) -> Asked:
    """Returns a cluster's brokers and topics with their configs: all topics, or only `topic`.

    With `logs`, the result also has each partition's offsets, sizes and growth. If the logs of all
    topics are wanted, only the configs that concern tiering are read.
    """
    response = await cluster.describe(None if topic is None else [topic])
    for described in response.topics:
        if described.error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED:
            raise refusal(f"topic {described.name!r}", described.error_code)
    existing = [entry for entry in response.topics if entry.topic_id and entry.partitions]
    names = [entry.name or "" for entry in existing]
    config_keys = _TIERING_KEYS if logs and topic is None else None
    configs = await _ask_configs(cluster, names, config_keys)
    topics = tuple(_topic(entry, configs.get(entry.name or "", ())) for entry in existing)
    brokers = tuple(map(_broker, response.brokers))
    asked = Asked(
        snapshot=Snapshot(version=0, brokers=brokers, topics=topics),
        cluster_id=cluster.cluster_id or "",
        settings={name: {row.name: row.value for row in rows} for name, rows in configs.items()},
    )
    if logs:
        # `_ask_offsets` and `_ask_growth` store their results in `asked` themselves.
        asked.sizes, _ = await asyncio.gather(
            _ask_sizes(cluster, topics if topic else None), _ask_offsets(cluster, asked)
        )
        await _ask_growth(cluster, asked)
    return asked


async def ask_metadata_levels(cluster: KafkaCluster, broker_ids: Iterable[int]) -> dict[int, int]:
    """Returns the highest `metadata.version` that each broker supports, by broker id.

    This hints at a broker's release, which no request reveals. A broker that fails or does not list
    the feature is left out.
    """
    levels = {}

    async def ask(broker_id: int) -> None:
        with suppress(AquiferError):
            response = await cluster.ask(
                cluster.brokers[broker_id],
                "api_versions",
                client_software_name="aquifer",
                client_software_version="unknown",
            )
            for feature in response.supported_features:
                if feature.name == "metadata.version":
                    levels[broker_id] = feature.max_version

    await in_parallel(map(ask, broker_ids))
    return levels


async def ask_group_offsets(session: Session, topic: str) -> TopicPositions:
    """Returns the offsets that the groups of the cluster at `--bootstrap` have in a topic.

    Only groups that the login may describe are included. The number of groups that are read is
    limited, and the result counts the groups beyond that limit.
    """
    async with connect_to_apache(session, await session.metadata.snapshot()) as cluster:
        if cluster is None:
            return TopicPositions()
        ids = await list_group_ids(cluster)
        results = await read_groups(cluster, ids[: CONSOLE_TOPIC_GROUPS.most])
    offsets = [
        GroupOffset(
            group=group.group_id,
            topic=name,
            partition=number,
            offset=offset,
            is_share=group.kind == SHARE,
        )
        for group in results.values()
        if isinstance(group, Group)
        for (name, number), offset in sorted(group.offsets.items())
        if name == topic
    ]
    return TopicPositions(offsets=offsets, unread_groups=len(ids) - len(results))


async def ask_topic_settings(session: Session, topic: str) -> list[Setting]:
    """Lists the settings of a topic of the cluster at `--bootstrap`, by name."""
    async with connect_to_apache(session, await session.metadata.snapshot()) as cluster:
        if cluster is None:
            raise PreconditionError("the settings of Apache Kafka's topics need --bootstrap")
        [result] = await describe_configs(
            cluster.ask_any, TOPIC_RESOURCE, [topic], include_synonyms=True
        )
    if result.error_code:
        raise refusal(f"topic {topic!r}", result.error_code)
    return sorted(map(_setting, result.configs), key=lambda setting: setting.name)


async def is_unknown_to_all(cluster: KafkaCluster, topic_id: str) -> bool:
    """Whether every live broker says that no topic has the id.

    One broker's answer is not enough, because its metadata may lag. A listing of topics is not
    enough either, because it omits the topics that ACLs hide.
    """
    wanted = {"topic_id": UUID(bytes=KafkaUuid.parse(topic_id).raw), "name": None}
    responses = await in_parallel(
        cluster.ask(
            address,
            "metadata",
            topics=[wanted],
            allow_auto_topic_creation=False,
            include_topic_authorized_operations=False,
        )
        for address in cluster.brokers.values()
    )
    return bool(responses) and all(
        response.cluster_id == cluster.cluster_id
        and [topic.error_code for topic in response.topics] == [KafkaError.UNKNOWN_TOPIC_ID]
        for response in responses
    )


def _setting(config: Any) -> Setting:
    """Converts an entry of a DescribeConfigs response, naming the broker property that it inherits."""
    source = _SOURCES.get(config.config_source, Source.DEFAULT)
    is_inherited_from_broker = config.synonyms and source not in (Source.TOPIC, Source.DEFAULT)
    return Setting(
        name=config.name,
        value=None if config.is_sensitive else config.value,
        source=source,
        broker_property=config.synonyms[0].name if is_inherited_from_broker else None,
    )


def _broker(described: Any) -> BrokerInfo:
    endpoints = (Endpoint(listener="", host=described.host, port=described.port),)
    rack = described.rack or ""
    return BrokerInfo(broker_id=described.node_id, incarnation="", rack=rack, endpoints=endpoints)


def _topic(described: Any, configs: Sequence[Any]) -> TopicInfo:
    """Converts a topic of a Metadata response, given the entries of its DescribeConfigs response.

    Only the configs that are set on the topic are kept, and `remote.storage.enable=true` from any
    source.
    """
    partitions = tuple(
        PartitionInfo(
            partition=row.partition_index,
            leader=row.leader_id,
            leader_epoch=row.leader_epoch,
            replicas=tuple(row.replica_nodes),
            isr=tuple(row.isr_nodes),
        )
        for row in sorted(described.partitions, key=lambda row: row.partition_index)
    )
    explicit = {
        config.name: config.value
        for config in configs
        if config.config_source == _SET_ON_TOPIC
        or (config.name, config.value) == (REMOTE_STORAGE_ENABLE, "true")
    }
    topic_id = KafkaUuid(described.topic_id.bytes)
    return TopicInfo(
        topic_id=topic_id, name=described.name, partitions=partitions, configs=explicit
    )


async def _ask_configs(
    cluster: KafkaCluster, names: Sequence[str], keys: Sequence[str] | None
) -> dict[str, list[Any]]:
    """Returns the configs that have a value, by name of each topic that the login may describe.

    If `keys` is not None, only those configs are read.
    """
    parts = await in_parallel(
        describe_configs(
            cluster.ask_any, TOPIC_RESOURCE, names[start : start + _TOPICS_AT_ONCE], keys
        )
        for start in range(0, len(names), _TOPICS_AT_ONCE)
    )
    return {
        result.resource_name: [config for config in result.configs if config.value is not None]
        for results in parts
        for result in results
        if not result.error_code
    }


async def _ask_offsets(cluster: KafkaCluster, asked: Asked) -> None:
    """Fills `asked.offsets` with the offsets of each partition that has a leader.

    A partition is left out if its log start, local log start or log end cannot be read. The highest
    remote offset is -1 if there is none or it is unknown.
    """
    with_leader = {
        (topic.name, partition.partition): partition
        for topic in asked.snapshot.topics
        for partition in topic.partitions
        if partition.leader >= 0
    }
    configs = {topic.name: topic.configs for topic in asked.snapshot.topics}
    tiered = [(name, n) for name, n in with_leader if is_true(configs[name], REMOTE_STORAGE_ENABLE)]
    answers = await asyncio.gather(
        cluster.offsets(with_leader, EARLIEST),
        cluster.offsets(tiered, EARLIEST_LOCAL),
        cluster.offsets(tiered, LATEST_TIERED),
        cluster.offsets(tiered, LATEST, committed=True),
        cluster.offsets(with_leader, LATEST),
    )
    for key, partition in with_leader.items():
        start, local_start, highest_remote, last_stable, end = (
            offsets.get(key) for offsets in answers
        )
        # Each value is an offset or an error. It is None if it was not asked for, as the tiering
        # offsets of a topic that is not tiered.
        if (
            isinstance(start, int)
            and isinstance(end, int)
            and not isinstance(local_start, AquiferError)
        ):
            log = ReportedLog(
                leader_epoch=partition.leader_epoch,
                log_start_offset=start,
                local_log_start_offset=max(start, local_start or 0),
                highest_remote_offset=highest_remote if isinstance(highest_remote, int) else -1,
                last_stable_offset=last_stable if isinstance(last_stable, int) else end,
            )
            asked.offsets[key] = log, end


async def _ask_sizes(
    cluster: KafkaCluster, topics: Sequence[TopicInfo] | None
) -> dict[PartitionKey, dict[int, int]]:
    """Returns each replica's bytes on disk, by partition and broker id, for `topics` or for all.

    Unavailable brokers are left out, and so are future replicas of a move between log directories.
    """
    wanted = [
        {"topic": topic.name, "partitions": tuple(info.partition for info in topic.partitions)}
        for topic in topics or ()
    ]
    sizes: defaultdict[PartitionKey, dict[int, int]] = defaultdict(dict)

    async def ask(broker_id: int) -> None:
        with suppress(UnavailableError):
            response = await cluster.ask(
                cluster.brokers[broker_id],
                "describe_log_dirs",
                topics=None if topics is None else wanted,
            )
            for topic in (topic for result in response.results for topic in result.topics):
                for log in topic.partitions:
                    if not log.is_future_key:
                        sizes[topic.name, log.partition_index][broker_id] = log.partition_size

    await in_parallel(map(ask, list(cluster.brokers)))
    return dict(sizes)


async def _ask_growth(cluster: KafkaCluster, asked: Asked) -> None:
    """Fills `asked.growth` with each log's first timestamp and size, which give its write rate.

    Logs with remote segments are left out, because looking up their first timestamp would be a cold
    read.
    """
    only_local = [
        key
        for key, (log, end) in asked.offsets.items()
        if log.highest_remote_offset < 0 and log.log_start_offset < end and key in asked.sizes
    ]
    for key, first_record in (await cluster.listed_offsets(only_local, _EPOCH_MS)).items():
        if not isinstance(first_record, AquiferError) and first_record.timestamp_ms > 0:
            asked.growth[key] = LogGrowth(
                since_ms=first_record.timestamp_ms,
                start_offset=first_record.offset,
                size_bytes=max(asked.sizes[key].values()),
            )
