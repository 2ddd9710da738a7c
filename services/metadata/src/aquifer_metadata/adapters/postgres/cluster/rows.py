"""Rows of brokers, topics and partitions <-> domain values."""

import asyncio
import json
import uuid
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.moves import DRAINED_CONFIG
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF, is_replica_topic
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    Endpoint,
    LogEnd,
    PartitionInfo,
    TopicInfo,
    TopicPartition,
)
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    DISKLESS_USED,
    UNCLEAN_ELECTION,
    diskless_mode,
    is_coordinated,
    is_true,
    may_have_placeholders,
)
from aquifer_core.ids import KafkaUuid
from sqlalchemy import (
    ColumnElement,
    Integer,
    Row,
    Text,
    Uuid,
    any_,
    cast,
    func,
    literal,
    select,
    tuple_,
)
from sqlalchemy.dialects.postgresql import ARRAY, insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.batched_update import update_of_rows
from aquifer_metadata.adapters.postgres.read_replica.guards import IS_READ_REPLICA
from aquifer_metadata.adapters.postgres.tables import (
    broker,
    broker_config,
    coordinated_log,
    offset_gap,
    topic,
    topic_partition,
)
from aquifer_metadata.domain.broker_defaults import BrokerDefaults

PartitionKey = tuple[uuid.UUID, int]

_ROWS_PER_STEP = 1_000
_ELECTION_CONFIGS = (
    UNCLEAN_ELECTION,
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    DISKLESS_USED,
    READ_REPLICA_OF,
)
_UPDATE_PARTITIONS = update_of_rows(topic_partition, keep={topic_partition.c.resumed_at.name})

IS_COORDINATED: Final = (
    topic_partition.c.topic_id.in_(select(coordinated_log.c.topic_id)) | IS_READ_REPLICA
)
"""Matches partitions that have a single serving broker instead of replicas: coordinated ones, and those of a read replica."""


class StoredPartition(NamedTuple):
    """A partition, its topic's name, and whether the topic allows unclean elections or may refer to WAL files."""

    key: PartitionKey
    topic: str
    state: PartitionInfo
    unclean: bool
    diskless: bool
    coordinated: bool = False
    leader_based: bool = False


def to_uuid(value: KafkaUuid) -> uuid.UUID:
    """Converts a Kafka id to a PostgreSQL UUID."""
    return uuid.UUID(bytes=value.raw)


def from_uuid(value: uuid.UUID) -> KafkaUuid:
    """Converts a PostgreSQL UUID to a Kafka id."""
    return KafkaUuid(value.bytes)


def has_id_of(column: ColumnElement[uuid.UUID], ids: Iterable[uuid.UUID]) -> ColumnElement[bool]:
    """Matches a column against an array of ids, avoiding the limit of 65,535 parameters."""
    return column == any_(literal(list(ids), ARRAY(Uuid)))


def has_text_of(column: ColumnElement[str], texts: Iterable[str]) -> ColumnElement[bool]:
    """Matches a column against an array of texts, avoiding the limit on parameters."""
    return column == any_(literal(list(texts), ARRAY(Text)))


def names_one_of(
    topic_name: ColumnElement[str],
    partition: ColumnElement[int],
    named: Collection[TopicPartition],
) -> ColumnElement[bool]:
    """Matches columns against any number of partitions."""
    topics = literal([key.topic for key in named], ARRAY(Text))
    numbers = literal([key.partition for key in named], ARRAY(Integer))
    return tuple_(topic_name, partition).in_(select(func.unnest(topics), func.unnest(numbers)))


def broker_from_row(row: Row[Any]) -> BrokerInfo:
    """Converts a row of `broker`."""
    return BrokerInfo(
        broker_id=row.broker_id,
        incarnation=row.incarnation,
        endpoints=tuple(Endpoint(**endpoint) for endpoint in row.endpoints),
        rack=row.rack,
        broker_log_address=row.broker_log_address,
        log_dirs=tuple(row.log_dirs),
        features=tuple(row.features),
        broker_epoch=row.broker_epoch,
        alive=row.alive,
    )


def broker_values(value: BrokerInfo) -> dict[str, Any]:
    """Column values of a broker registration."""
    return {
        "broker_id": value.broker_id,
        "incarnation": value.incarnation,
        "endpoints": [
            {"listener": endpoint.listener, "host": endpoint.host, "port": endpoint.port}
            for endpoint in value.endpoints
        ],
        "rack": value.rack,
        "broker_log_address": value.broker_log_address,
        "log_dirs": list(value.log_dirs),
        "features": list(value.features),
    }


def partition_from_row(row: Row[Any]) -> PartitionInfo:
    """Converts a row of `topic_partition`."""
    return PartitionInfo(
        partition=row.partition,
        replicas=tuple(row.replicas),
        isr=tuple(row.isr),
        leader=row.leader,
        leader_epoch=row.leader_epoch,
        partition_epoch=row.partition_epoch,
        target_replicas=tuple(row.target_replicas),
        original_replicas=tuple(row.original_replicas),
        offline_replicas=tuple(row.offline_replicas),
        last_known_isr=tuple(row.last_known_isr),
        log_ends={int(broker_id): LogEnd(**end) for broker_id, end in row.log_ends.items()},
        leader_recovering=row.leader_recovering,
    )


def partition_values(topic_id: uuid.UUID, value: PartitionInfo) -> dict[str, Any]:
    """Returns a partition's column values."""
    return {
        "topic_id": topic_id,
        "partition": value.partition,
        "replicas": list(value.replicas),
        "isr": list(value.isr),
        "leader": value.leader,
        "leader_epoch": value.leader_epoch,
        "partition_epoch": value.partition_epoch,
        "target_replicas": list(value.target_replicas),
        "original_replicas": list(value.original_replicas),
        "offline_replicas": list(value.offline_replicas),
        "last_known_isr": list(value.last_known_isr),
        "log_ends": {str(broker_id): asdict(end) for broker_id, end in value.log_ends.items()},
        "leader_recovering": value.leader_recovering,
    }


async def load_brokers(
    connection: AsyncConnection, *conditions: ColumnElement[bool]
) -> tuple[BrokerInfo, ...]:
    """Returns the brokers that meet conditions, sorted by id."""
    rows = await connection.execute(select(broker).where(*conditions).order_by(broker.c.broker_id))
    return tuple(broker_from_row(row) for row in rows)


async def load_broker_defaults(connection: AsyncConnection) -> BrokerDefaults:
    """The topic defaults of every registered broker."""
    brokers = await connection.execute(select(broker.c.broker_id, broker.c.topic_defaults))
    static = {row.broker_id: row.topic_defaults for row in brokers}
    named = broker_config.c.name.in_(["", *map(str, static)])
    dynamic = await connection.execute(select(broker_config).where(named))
    return BrokerDefaults(static, {row.name: row.configs for row in dynamic})


async def load_drained_brokers(connection: AsyncConnection) -> frozenset[int]:
    """The brokers that are being retired."""
    named = broker_config.c.name == cast(broker.c.broker_id, Text)
    rows = await connection.execute(
        select(broker.c.broker_id, broker_config.c.configs).where(named)
    )
    return frozenset(row.broker_id for row in rows if is_true(row.configs, DRAINED_CONFIG))


async def live_broker_epochs(connection: AsyncConnection) -> dict[int, int]:
    """Epochs of the brokers that hold a lease, by id."""
    query = select(broker.c.broker_id, broker.c.broker_epoch).where(broker.c.alive)
    return {row.broker_id: row.broker_epoch for row in await connection.execute(query)}


async def load_topics(
    connection: AsyncConnection, *conditions: ColumnElement[bool]
) -> tuple[TopicInfo, ...]:
    """Returns the topics that meet conditions on the topic table, with their partitions, sorted by name."""
    topics = (
        await connection.execute(select(topic).where(*conditions).order_by(topic.c.name))
    ).all()
    if not topics:
        return ()
    query = select(topic_partition).order_by(
        topic_partition.c.topic_id, topic_partition.c.partition
    )
    if conditions:
        query = query.where(has_id_of(topic_partition.c.topic_id, [row.topic_id for row in topics]))
    partitions: dict[uuid.UUID, list[PartitionInfo]] = defaultdict(list)
    # Yields between steps so that a large cluster does not block the event loop. A server-side
    # cursor would stay open if the call were cancelled.
    for step in (await connection.execute(query)).partitions(_ROWS_PER_STEP):
        for row in step:
            partitions[row.topic_id].append(partition_from_row(row))
        await asyncio.sleep(0)
    gaps: dict[uuid.UUID, list[Gap]] = defaultdict(list)
    recorded = (
        select(offset_gap).join(topic, topic.c.topic_id == offset_gap.c.topic_id).where(*conditions)
    )
    for topic_id, *gap in await connection.execute(recorded.order_by(*offset_gap.primary_key)):
        gaps[topic_id].append(Gap(*gap))
    return tuple(
        TopicInfo(
            topic_id=from_uuid(row.topic_id),
            name=row.name,
            partitions=tuple(partitions[row.topic_id]),
            gaps=tuple(gaps[row.topic_id]),
            configs=row.configs,
        )
        for row in topics
    )


async def load_partitions(
    connection: AsyncConnection, *conditions: ColumnElement[bool]
) -> list[StoredPartition]:
    """Returns the partitions that meet conditions, sorted by topic id and number."""
    # After a database rebuild, a replica that has yet to register is not known to be dead.
    registered = set(await connection.scalars(select(broker.c.broker_id)))
    query = (
        select(topic_partition, topic.c.name)
        .join(topic, topic.c.topic_id == topic_partition.c.topic_id)
        .where(*conditions)
        .order_by(topic_partition.c.topic_id, topic_partition.c.partition)
    )
    rows = (await connection.execute(query)).all()
    # Read once per topic: joined to the partitions, large configs would be unpacked for each of them.
    topics = await load_some_configs(
        connection, _ELECTION_CONFIGS, has_id_of(topic.c.topic_id, {row.topic_id for row in rows})
    )
    return [
        StoredPartition(
            (row.topic_id, row.partition),
            row.name,
            partition_from_row(row),
            is_true(topics[row.topic_id], UNCLEAN_ELECTION)
            and registered.issuperset(row.replicas)
            and not may_have_placeholders(topics[row.topic_id]),
            may_have_placeholders(topics[row.topic_id]),
            is_coordinated(topics[row.topic_id]) or is_replica_topic(topics[row.topic_id]),
            diskless_mode(topics[row.topic_id]) == "leader",
        )
        for row in rows
        if row.topic_id in topics
    ]


async def load_some_configs(
    connection: AsyncConnection, keys: Sequence[str], condition: ColumnElement[bool]
) -> dict[uuid.UUID, dict[str, str]]:
    """Returns the values of some config keys by topic id, for the topics that meet a condition. Unset keys are left out."""
    query = select(topic.c.topic_id, *(topic.c.configs[key].astext for key in keys))
    return {
        topic_id: {key: value for key, value in zip(keys, values, strict=True) if value is not None}
        for topic_id, *values in await connection.execute(query.where(condition))
    }


async def insert_partitions(
    connection: AsyncConnection, partitions: Iterable[tuple[uuid.UUID, PartitionInfo]]
) -> None:
    """Adds partitions, each given with its topic's id."""
    await connection.execute(
        insert(topic_partition), [partition_values(*partition) for partition in partitions]
    )


async def update_partitions(
    connection: AsyncConnection, changed: Collection[tuple[PartitionKey, PartitionInfo]]
) -> None:
    """Writes the changed state of partitions in one statement, since a broker's lease or deadline waits for it."""
    if not changed:
        return
    rows = [partition_values(topic_id, value) for (topic_id, _), value in changed]
    await connection.execute(_UPDATE_PARTITIONS, {"rows": json.dumps(rows, default=str)})
