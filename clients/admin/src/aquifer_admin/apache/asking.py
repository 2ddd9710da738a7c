"""Asks Apache Kafka's admin API for brokers, topics, settings, offsets and sizes."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final
from uuid import UUID

from aquifer.broker.v1.broker_log_service_pb2 import LogGrowth
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import KafkaUuid
from confluent_kafka import KafkaError

from aquifer_admin.apache.view import Asked
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import EARLIEST, LATEST, KafkaCluster, PartitionKey, connect
from aquifer_admin.kafka.failures import refusal
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session

_EARLIEST_LOCAL: Final = -4
_LATEST_TIERED: Final = -5
_TOPIC: Final = 2
_BROKER: Final = 4
_SET_ON_TOPIC: Final = 1
_TOPICS_AT_ONCE: Final = 200
_TIERING_KEYS: Final = (
    *(REMOTE_STORAGE_ENABLE, "remote.log.copy.disable", "cleanup.policy"),
    *(
        f"{prefix}.{unit}"
        for prefix in ("retention", "local.retention", "segment", "remote.copy.lag")
        for unit in ("ms", "bytes")
    ),
)


@asynccontextmanager
async def connect_to_apache(
    session: Session, nodes: pb.ClusterSnapshot
) -> AsyncIterator[KafkaCluster | None]:
    """The cluster at `--bootstrap`; None if there is no such option, or it names the broker nodes."""
    given = session.options.kafka
    settings = ClientSettings.read(given.bootstrap, given.command_config, given.properties)
    ours = {(endpoint.host, endpoint.port) for node in nodes.brokers for endpoint in node.endpoints}
    if not settings.bootstrap or ours.intersection(settings.bootstrap):
        yield None
        return
    async with connect(session, settings) as cluster:
        # The id alone is not enough: broker nodes can recover the cluster of an Apache Kafka.
        is_ours = cluster.cluster_id == nodes.cluster_id and ours & set(cluster.brokers.values())
        yield None if is_ours else cluster


async def ask_cluster(cluster: KafkaCluster, topic: str | None, *, logs: bool) -> Asked:
    """All topics, or the one with a name. Without `logs` there are no offsets and sizes; with them, all topics get only the configs of tiering."""
    response = await cluster.describe(None if topic is None else [topic])
    for described in response.topics:
        if described.error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED:
            raise refusal(f"topic {described.name!r}", described.error_code)
    topics = [_topic(topic) for topic in response.topics if topic.topic_id and topic.partitions]
    brokers = [
        pb.Broker(
            broker_id=broker.node_id,
            alive=True,
            rack=broker.rack,
            endpoints=[pb.Endpoint(host=broker.host, port=broker.port)],
        )
        for broker in response.brokers
    ]
    asked = Asked(snapshot=pb.ClusterSnapshot(cluster_id=cluster.cluster_id or "", brokers=brokers))
    chunks = (topics[at : at + _TOPICS_AT_ONCE] for at in range(0, len(topics), _TOPICS_AT_ONCE))
    keys = _TIERING_KEYS if logs and topic is None else None
    await in_parallel(_ask_settings(cluster, chunk, keys, asked) for chunk in chunks)
    asked.snapshot.topics.extend(topics)
    if logs:
        asked.sizes, _ = await asyncio.gather(
            _ask_sizes(cluster, topics if topic else None), _ask_offsets(cluster, asked)
        )
        await _ask_growth(cluster, asked)
    return asked


async def ask_broker_configs(
    cluster: KafkaCluster, broker_ids: Collection[int]
) -> dict[int, dict[str, str] | AquiferError]:
    """The effective configs of live brokers. The value of a key that Kafka does not know is empty."""

    async def ask(broker_id: int) -> dict[str, str] | AquiferError:
        resource = {"resource_type": _BROKER, "resource_name": str(broker_id)}
        try:
            response = await cluster.ask(
                cluster.brokers[broker_id],
                "describe_configs",
                resources=[resource | {"configuration_keys": None}],
            )
        except AquiferError as error:
            return error
        [result] = response.results
        if result.error_code:
            return refusal(f"the configs of broker {broker_id}", result.error_code)
        return {
            config.name: config.value or ""
            for config in result.configs
            if config.value or config.is_sensitive
        }

    live = sorted(cluster.brokers.keys() & set(broker_ids))
    return dict(zip(live, await in_parallel(map(ask, live)), strict=True))


async def is_unknown_to_all(cluster: KafkaCluster, topic_id: str) -> bool:
    """Whether every live broker says that no topic has the id. One alone may lag, and a listing omits what ACLs hide."""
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


def _topic(described: Any) -> pb.Topic:
    partitions = [
        pb.Partition(
            partition=partition.partition_index,
            leader=partition.leader_id,
            leader_epoch=partition.leader_epoch,
            replicas=partition.replica_nodes,
            isr=partition.isr_nodes,
        )
        for partition in sorted(
            described.partitions, key=lambda partition: partition.partition_index
        )
    ]
    topic_id = str(KafkaUuid(described.topic_id.bytes))
    return pb.Topic(topic_id=topic_id, name=described.name, partitions=partitions)


async def _ask_settings(
    cluster: KafkaCluster, topics: Sequence[pb.Topic], keys: Sequence[str] | None, asked: Asked
) -> None:
    by_name = {topic.name: topic for topic in topics}
    resources = [
        {"resource_type": _TOPIC, "resource_name": name, "configuration_keys": keys}
        for name in by_name
    ]
    for result in (await cluster.ask_any("describe_configs", resources=resources)).results:
        if not result.error_code:
            configs = [config for config in result.configs if config.value is not None]
            asked.settings[result.resource_name] = {config.name: config.value for config in configs}
            by_name[result.resource_name].configs.update(
                {
                    config.name: config.value
                    for config in configs
                    if config.config_source == _SET_ON_TOPIC
                    or (config.name, config.value) == (REMOTE_STORAGE_ENABLE, "true")
                }
            )


async def _ask_offsets(cluster: KafkaCluster, asked: Asked) -> None:
    led = {
        (topic.name, partition.partition): (
            partition,
            is_true(topic.configs, REMOTE_STORAGE_ENABLE),
        )
        for topic in asked.snapshot.topics
        for partition in topic.partitions
        if partition.leader >= 0
    }
    tiered = [key for key, (_, is_tiered) in led.items() if is_tiered]
    answers = await asyncio.gather(
        cluster.offsets(led, EARLIEST),
        cluster.offsets(tiered, _EARLIEST_LOCAL),
        cluster.offsets(tiered, _LATEST_TIERED),
        cluster.offsets(tiered, LATEST, committed=True),
        cluster.offsets(led, LATEST),
    )
    for key, (partition, _) in led.items():
        start, local, highest, stable, end = (offsets.get(key) for offsets in answers)
        if isinstance(start, int) and isinstance(end, int) and not isinstance(local, AquiferError):
            log = ReportedLog(
                leader_epoch=partition.leader_epoch,
                log_start_offset=start,
                local_log_start_offset=max(start, local or 0),
                highest_remote_offset=highest if isinstance(highest, int) else -1,
                last_stable_offset=stable if isinstance(stable, int) else end,
            )
            asked.offsets[key] = log, end


async def _ask_sizes(
    cluster: KafkaCluster, topics: Sequence[pb.Topic] | None
) -> dict[PartitionKey, dict[int, int]]:
    wanted = [
        {
            "topic": topic.name,
            "partitions": tuple(partition.partition for partition in topic.partitions),
        }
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
                for partition in topic.partitions:
                    if not partition.is_future_key:
                        sizes[topic.name, partition.partition_index][broker_id] = (
                            partition.partition_size
                        )

    await in_parallel(map(ask, list(cluster.brokers)))
    return dict(sizes)


async def _ask_growth(cluster: KafkaCluster, asked: Asked) -> None:
    """The first timestamp of logs without remote segments; for the others it would be a cold read."""
    local = [
        key
        for key, (log, end) in asked.offsets.items()
        if log.highest_remote_offset < 0 and log.log_start_offset < end and key in asked.sizes
    ]
    for key, found in (await cluster.listed_offsets(local, 0)).items():
        if not isinstance(found, AquiferError) and found.timestamp_ms > 0:
            asked.growth[key] = LogGrowth(
                since_ms=found.timestamp_ms,
                start_offset=found.offset,
                size_bytes=max(asked.sizes[key].values()),
            )
