"""Loads and stores brokers, topics and partitions, converting between rows and domain values.

The table `topic` has the topics that clients see. `hosted_topic` adds the *hidden* ones, which are
in the trash but still hosted by brokers. Large results are handled in *steps* of limited size, and
`TransactionSlices` lets other tasks run during long conversions.
"""

import json
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from itertools import islice
from sys import intern
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.moves import DRAINED_CONFIG
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF, is_replica_topic
from aquifer_core.config.linked import LINKED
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
from aquifer_core.upgrade import previous_release
from sqlalchemy import (
    ColumnElement,
    FromClause,
    Integer,
    Select,
    Text,
    Uuid,
    any_,
    cast,
    false,
    func,
    literal,
    select,
    text,
    tuple_,
)
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.batched_update import update_of_rows
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.transaction_slices import TransactionSlices
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED, hosted_topic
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


_ROWS_PER_STEP = 2_000
_ELECTION_CONFIGS = (
    UNCLEAN_ELECTION,
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    DISKLESS_USED,
    READ_REPLICA_OF,
)
_BESIDE_STATE = {topic_partition.c.resumed_at.name, topic_partition.c.reported_end.name}
_UPDATE_PARTITIONS = update_of_rows(
    topic_partition, keep={*_BESIDE_STATE, topic_partition.c.shard.name}
)
_STATE_COLUMNS = ", ".join(
    column.name for column in topic_partition.c if column.name not in _BESIDE_STATE
)
_INSERT_PARTITIONS = text(f"""
INSERT INTO topic_partition ({_STATE_COLUMNS})
SELECT {_STATE_COLUMNS} FROM jsonb_populate_recordset(CAST(NULL AS topic_partition), CAST(:rows AS jsonb))
""")

# A linked topic has no log in the journal yet.
_LINKED_IDS: Final = text(f"SELECT topic_id FROM {HOSTED} t WHERE configs ? '{LINKED}'").columns(
    topic.c.topic_id
)
IS_COORDINATED: Final = (
    topic_partition.c.topic_id.in_(select(coordinated_log.c.topic_id))
    | topic_partition.c.topic_id.in_(_LINKED_IDS)
    | IS_READ_REPLICA
)
"""Matches partitions that have a single serving broker instead of replicas: coordinated ones, and
those of a read replica.
"""


class BrokerRow(NamedTuple):
    """A row of `broker`, and whether its lease ends in the future by the database's clock."""

    broker_id: int
    incarnation: str
    replaced_incarnations: Sequence[str]
    broker_epoch: int
    endpoints: Sequence[Mapping[str, Any]]
    rack: str
    broker_log_address: str
    log_dirs: Sequence[str]
    alive: bool
    lease_expires_at: datetime
    features: Sequence[str]
    topic_defaults: Mapping[str, str] | None
    lease_is_live: bool


SELECT_BROKERS: Final = select(
    broker, (broker.c.lease_expires_at > func.now()).label("lease_is_live")
)
"""Selects a `BrokerRow` for each registered broker."""


class PartitionRow(NamedTuple):
    """A row of `topic_partition`. Its JSON objects have broker ids as keys."""

    topic_id: uuid.UUID
    partition: int
    replicas: Sequence[int]
    isr: Sequence[int]
    leader: int
    leader_epoch: int
    partition_epoch: int
    target_replicas: Sequence[int]
    original_replicas: Sequence[int]
    offline_replicas: Sequence[int]
    last_known_isr: Sequence[int]
    log_ends: Mapping[str, Mapping[str, Any]]
    leader_recovering: bool
    shard: int
    directories: Mapping[str, str]
    missing_replicas: Mapping[str, int]
    min_resume_offset: int
    reported_end: int
    resumed_at: Sequence[Sequence[int]]

    @property
    def key(self) -> PartitionKey:
        """The primary key."""
        return self.topic_id, self.partition


class _HostedPartitionRow(NamedTuple):
    """A partition, its topic's name, and whether the topic is in the trash."""

    partition: PartitionRow
    name: str
    is_hidden: bool

    @property
    def key(self) -> PartitionKey:
        """The primary key."""
        return self.partition.key


class _TopicRow(NamedTuple):
    topic_id: uuid.UUID
    name: str
    configs: Mapping[str, str]
    is_hidden: bool


class GapRow(NamedTuple):
    """A row of `offset_gap`."""

    topic_id: uuid.UUID
    gap: Gap


class StoredPartition(NamedTuple):
    """A partition with the facts about its topic that elections need.

    Attributes:
        unclean: Whether an unclean election is allowed.
        coordinated: Whether it has a single serving broker instead of replicas.
        leader_based: Whether it belongs to a leader-based diskless topic.
        is_hidden: Whether its topic is in the trash.
    """

    key: PartitionKey
    topic: str
    state: topology.PartitionInfo
    unclean: bool
    coordinated: bool = False
    leader_based: bool = False
    is_hidden: bool = False

    @property
    def label(self) -> str:
        """Its name in a message."""
        return f"{self.topic}-{self.state.partition}" + (" in the trash" if self.is_hidden else "")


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
    named: Collection[topology.TopicPartition],
) -> ColumnElement[bool]:
    """Returns the SQL condition that the two columns name one of the `named` partitions.

    The partitions are passed as two arrays, so there may be any number of them.
    """
    topics = literal([key.topic for key in named], ARRAY(Text))
    numbers = literal([key.partition for key in named], ARRAY(Integer))
    return tuple_(topic_name, partition).in_(select(func.unnest(topics), func.unnest(numbers)))


def broker_from_row(row: BrokerRow) -> topology.BrokerInfo:
    """Converts a row of `broker`."""
    features, level = previous_release.split_level(row.features)
    return topology.BrokerInfo(
        broker_id=row.broker_id,
        incarnation=row.incarnation,
        endpoints=tuple(topology.Endpoint(**endpoint) for endpoint in row.endpoints),
        rack=row.rack,
        broker_log_address=row.broker_log_address,
        log_dirs=tuple(row.log_dirs),
        features=features,
        level=level,
        broker_epoch=row.broker_epoch,
        alive=row.alive,
    )


def broker_values(value: topology.BrokerInfo) -> dict[str, Any]:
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
        "features": list(previous_release.with_level(value.features, value.level)),
    }


def partition_from_row(row: PartitionRow) -> topology.PartitionInfo:
    """Converts a row of `topic_partition`."""
    return topology.PartitionInfo(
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
        log_ends={
            int(broker_id): topology.LogEnd(**end) for broker_id, end in row.log_ends.items()
        },
        leader_recovering=row.leader_recovering,
        shard=row.shard,
        directories={
            int(broker_id): intern(directory) for broker_id, directory in row.directories.items()
        },
        missing_replicas={int(broker_id): end for broker_id, end in row.missing_replicas.items()},
        min_resume_offset=row.min_resume_offset,
    )


def partition_values(topic_id: uuid.UUID, value: topology.PartitionInfo) -> dict[str, Any]:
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
        "shard": value.shard,
        "directories": dict(value.directories),
        "missing_replicas": dict(value.missing_replicas),
        "min_resume_offset": value.min_resume_offset,
    }


async def load_brokers(
    connection: AsyncConnection, *conditions: ColumnElement[bool]
) -> tuple[topology.BrokerInfo, ...]:
    """Returns the brokers that meet conditions, sorted by id."""
    query = SELECT_BROKERS.where(*conditions).order_by(broker.c.broker_id)
    return tuple(map(broker_from_row, await Query(BrokerRow, query).rows(connection)))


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
) -> tuple[topology.TopicInfo, ...]:
    """Returns the topics that meet conditions on the topic table, with their partitions, sorted by name."""
    return await _with_partitions(connection, await load_bare_topics(connection, *conditions))


async def load_hosted_topics(
    connection: AsyncConnection,
    topic_ids: Iterable[uuid.UUID],
    if_deleted: Iterable[uuid.UUID] = (),
) -> tuple[topology.TopicInfo, ...]:
    """Returns topics that brokers host, with their partitions.

    Args:
        topic_ids: Topics to return whether they are visible or hidden in the trash.
        if_deleted: Further topics, to return only if they are hidden in the trash.
    """
    ids, key = list(topic_ids), hosted_topic.c.topic_id
    is_named = has_id_of(key, [*ids, *if_deleted])
    is_wanted = hosted_topic.c.is_hidden | has_id_of(key, ids)
    topics = await load_bare_topics(connection, is_named, is_wanted, among=hosted_topic)
    return await _with_partitions(connection, topics)


async def _with_partitions(
    connection: AsyncConnection, topics: Mapping[uuid.UUID, topology.TopicInfo]
) -> tuple[topology.TopicInfo, ...]:
    """Returns the topics, in the same order, with their partitions loaded."""
    partitions: dict[uuid.UUID, list[topology.PartitionInfo]] = {}
    for step in _in_steps(topics):
        query = select(topic_partition).where(has_id_of(topic_partition.c.topic_id, step))
        partitions |= await _load_states(connection, query)

    def completed(topic_id: uuid.UUID) -> topology.TopicInfo:
        return replace(topics[topic_id], partitions=tuple(partitions.get(topic_id, ())))

    return tuple(await TransactionSlices(connection).map(completed, topics))


async def load_bare_topics(
    connection: AsyncConnection, *conditions: ColumnElement[bool], among: FromClause = topic
) -> dict[uuid.UUID, topology.TopicInfo]:
    """Returns topics with their configs and gaps but no partitions, by id and sorted by name.

    `among` is the table `topic` or `hosted_topic`, to which the conditions must refer.
    """
    # The table `topic` has only visible topics, and so lacks this column.
    is_hidden = among.c.get("is_hidden", false()).label("is_hidden")
    query = select(among.c.topic_id, among.c.name, among.c.configs, is_hidden).where(*conditions)
    rows = await Query(_TopicRow, query.order_by(among.c.name)).rows(connection)
    if not rows:
        return {}
    gaps: dict[uuid.UUID, list[Gap]] = defaultdict(list)
    gaps_query = (
        select(offset_gap).join(among, among.c.topic_id == offset_gap.c.topic_id).where(*conditions)
    )
    for row in await Query(GapRow, gaps_query.order_by(*offset_gap.primary_key)).rows(connection):
        gaps[row.topic_id].append(row.gap)

    def convert(row: _TopicRow) -> tuple[uuid.UUID, topology.TopicInfo]:
        return row.topic_id, topology.TopicInfo(
            topic_id=from_uuid(row.topic_id),
            name=row.name,
            partitions=(),
            gaps=tuple(gaps.get(row.topic_id, ())),
            configs=row.configs,
            is_hidden=row.is_hidden,
        )

    return dict(await TransactionSlices(connection).map(convert, rows))


async def load_named_partitions(
    connection: AsyncConnection, numbers: Mapping[uuid.UUID, Collection[int]]
) -> Mapping[uuid.UUID, Sequence[topology.PartitionInfo]]:
    """Returns the partitions that `numbers` names by topic id, if they exist, sorted by number."""
    found: dict[uuid.UUID, list[topology.PartitionInfo]] = {}
    keys = ((topic_id, number) for topic_id in numbers for number in sorted(numbers[topic_id]))
    for step in _in_steps(keys):
        topic_ids, partitions = zip(*step, strict=True)
        named = select(
            func.unnest(literal(list(topic_ids), ARRAY(Uuid))),
            func.unnest(literal(list(partitions), ARRAY(Integer))),
        )
        query = select(topic_partition).where(tuple_(*topic_partition.primary_key).in_(named))
        for topic_id, states in (await _load_states(connection, query)).items():
            found.setdefault(topic_id, []).extend(states)
    return found


async def _load_states(
    connection: AsyncConnection, query: Select[Any]
) -> defaultdict[uuid.UUID, list[topology.PartitionInfo]]:
    """Runs a query of `topic_partition`, and returns the partitions by topic id, sorted by number."""
    states: defaultdict[uuid.UUID, list[topology.PartitionInfo]] = defaultdict(list)
    async for rows in _partition_pages(connection, PartitionRow, query):
        for row in rows:
            states[row.topic_id].append(partition_from_row(row))
    return states


async def _partition_pages[R: (PartitionRow, _HostedPartitionRow)](
    connection: AsyncConnection, row_type: type[R], query: Select[Any]
) -> AsyncIterator[Sequence[R]]:
    """Yields the rows of a query of `topic_partition` in key order, one page per statement.

    One large result would block the event loop, because the driver converts it without a pause. A
    server-side cursor would stay open if the call were cancelled.
    """
    key = tuple_(*topic_partition.primary_key)
    # With one extra row, a result of exactly `_ROWS_PER_STEP` rows needs no second statement.
    first_page = query.order_by(*topic_partition.primary_key).limit(_ROWS_PER_STEP + 1)
    page = first_page
    while True:
        rows = await Query(row_type, page).rows(connection)
        yield rows
        if len(rows) <= _ROWS_PER_STEP:
            return
        page = first_page.where(key > rows[-1].key)


class _HostedState(NamedTuple):
    """A converted `_HostedPartitionRow`."""

    topic_id: uuid.UUID
    name: str
    is_hidden: bool
    state: topology.PartitionInfo


async def load_partitions(
    connection: AsyncConnection, *conditions: ColumnElement[bool]
) -> list[StoredPartition]:
    """Returns the partitions that meet conditions, hidden ones too, sorted by topic id and number."""
    registered = set(await connection.scalars(select(broker.c.broker_id)))
    query = (
        select(topic_partition, hosted_topic.c.name, hosted_topic.c.is_hidden)
        .join(hosted_topic, hosted_topic.c.topic_id == topic_partition.c.topic_id)
        .where(*conditions)
    )
    states = [
        _HostedState(
            row.partition.topic_id, row.name, row.is_hidden, partition_from_row(row.partition)
        )
        async for rows in _partition_pages(connection, _HostedPartitionRow, query)
        for row in rows
    ]
    # Configs are read once per topic. In a join, large ones would be unpacked for every partition.
    configs_by_topic = await load_election_configs(
        connection, has_id_of(hosted_topic.c.topic_id, {found.topic_id for found in states})
    )

    def stored(found: _HostedState) -> StoredPartition:
        configs = configs_by_topic[found.topic_id]
        may_elect_unclean = (
            is_true(configs, UNCLEAN_ELECTION)
            # After a database rebuild, a replica that has yet to register is not known to be dead.
            and registered.issuperset(found.state.replicas)
            # A topic that is or was diskless never has unclean elections.
            and not may_have_placeholders(configs)
            # No client waits for a hidden partition, so its availability is not worth lost records.
            and not found.is_hidden
        )
        return StoredPartition(
            key=(found.topic_id, found.state.partition),
            topic=found.name,
            state=found.state,
            unclean=may_elect_unclean,
            coordinated=has_homes(configs),
            leader_based=diskless_mode(configs) == "leader",
            is_hidden=found.is_hidden,
        )

    # A topic that was deleted between the two queries has no configs, and is left out.
    present = (found for found in states if found.topic_id in configs_by_topic)
    return await TransactionSlices(connection).map(stored, present)


def has_homes(configs: Mapping[str, str]) -> bool:
    """Whether the partitions of a topic have a single serving broker instead of replicas."""
    return is_coordinated(configs) or is_replica_topic(configs)


async def load_election_configs(
    connection: AsyncConnection, condition: ColumnElement[bool]
) -> dict[uuid.UUID, dict[str, str]]:
    """Returns the configs that decide how leaders are chosen, by topic id, without unset keys.

    `condition` selects the topics, and refers to `hosted_topic`.
    """
    return await load_some_configs(connection, _ELECTION_CONFIGS, condition)


async def load_some_configs(
    connection: AsyncConnection, keys: Sequence[str], condition: ColumnElement[bool]
) -> dict[uuid.UUID, dict[str, str]]:
    """Returns the values of some config keys by topic id, for the topics that meet a condition on
    `hosted_topic`. Unset keys are left out.
    """
    query = select(hosted_topic.c.topic_id, *(hosted_topic.c.configs[key].astext for key in keys))

    def convert(row: Sequence[Any]) -> tuple[uuid.UUID, dict[str, str]]:
        topic_id, *values = row
        pairs = zip(keys, values, strict=True)
        return topic_id, {key: value for key, value in pairs if value is not None}

    return dict(
        await TransactionSlices(connection).map(
            convert, await connection.execute(query.where(condition))
        )
    )


async def insert_partitions(
    connection: AsyncConnection, partitions: Iterable[tuple[uuid.UUID, topology.PartitionInfo]]
) -> None:
    """Adds partitions, each given with its topic's id."""
    for step in _in_steps(partitions):
        await connection.execute(_INSERT_PARTITIONS, {"rows": _as_json(step)})


async def update_partitions(
    connection: AsyncConnection, changed: Collection[tuple[PartitionKey, topology.PartitionInfo]]
) -> None:
    """Writes the changed state of partitions, many to a statement, since a broker's deadline waits for it."""
    for step in _in_steps((topic_id, state) for (topic_id, _), state in changed):
        await connection.execute(_UPDATE_PARTITIONS, {"rows": _as_json(step)})


def _as_json(partitions: Iterable[tuple[uuid.UUID, topology.PartitionInfo]]) -> str:
    return json.dumps([partition_values(*partition) for partition in partitions], default=str)


def _in_steps[T](items: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(items)
    while step := list(islice(rest, _ROWS_PER_STEP)):
        yield step
