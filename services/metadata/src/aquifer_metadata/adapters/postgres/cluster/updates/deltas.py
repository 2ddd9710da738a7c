"""Reads what has changed between two versions of the cluster (a *delta*).

The table `cluster_change` names what each version changed, and the present state of those things is
read from their own tables.
"""

import uuid
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.concurrency.time_slices import TimeSlices
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    load_brokers,
    load_hosted_topics,
    load_named_partitions,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import broker, broker_config, cluster, cluster_change

_MAX_VERSIONS: Final = 1000


class ClusterHead(NamedTuple):
    """The columns of `cluster` that updates carry."""

    cluster_id: str
    version: int
    wal_epoch: int
    wal_floor: int
    removed_broker_epoch: int
    defaults: Sequence[Mapping[str, Any]]


CLUSTER_HEAD: Final = Query(ClusterHead, select(*cluster.c[ClusterHead._fields]))


async def load_delta(
    connection: AsyncConnection, after: int, head: ClusterHead, *, accepts_partial: bool
) -> ClusterUpdate | None:
    """Returns one update with all changes after version `after`, up to the version of `head`.

    With `accepts_partial`, the update may have single partitions instead of whole topics, and may
    remove brokers.

    Returns None if the watcher needs a snapshot instead: the changes were pruned, are too many, or
    remove a broker without `accepts_partial`.
    """
    if not 0 < after < head.version <= after + _MAX_VERSIONS:
        return None
    logged = (
        await connection.execute(select(cluster_change).where(cluster_change.c.version > after))
    ).all()
    if len(logged) != head.version - after:  # Each version has one row, so some were pruned.
        return None
    broker_ids = {broker_id for row in logged for broker_id in row.broker_ids}
    brokers = (
        await load_brokers(connection, broker.c.broker_id.in_(broker_ids)) if broker_ids else ()
    )
    removed = sorted(broker_ids - {present.broker_id for present in brokers})
    if removed and not accepts_partial:
        return None
    whole_topic_ids, partitions_by_topic = await _changed_topics(
        logged, accepts_partial=accepts_partial
    )
    deleted = {topic_id for row in logged for topic_id in row.deleted_topic_ids}
    changed = whole_topic_ids | partitions_by_topic.keys() | deleted
    # Sent whole: the topics that changed as a whole, and any changed topic that is in the trash.
    topics = await load_hosted_topics(connection, whole_topic_ids, changed) if changed else ()
    # Of the other topics, only the changed partitions are sent.
    partial_topic_ids = (
        partitions_by_topic.keys() - whole_topic_ids - {to_uuid(each.topic_id) for each in topics}
    )
    partitions = await load_named_partitions(
        connection,
        {topic_id: partitions_by_topic[topic_id] for topic_id in sorted(partial_topic_ids)},
    )
    # A resource whose row was deleted is sent with empty configs.
    configs: dict[str, dict[str, str]] = {name: {} for row in logged for name in row.broker_configs}
    if configs:
        query = select(broker_config).where(broker_config.c.name.in_(configs))
        configs |= {row.name: row.configs for row in await connection.execute(query)}
    return ClusterUpdate(
        version=head.version,
        brokers=brokers,
        removed_broker_ids=tuple(removed),
        removed_broker_epoch=head.removed_broker_epoch if broker_ids else 0,
        # A topic whose deletion was undone is among these too.
        deleted_topic_ids=tuple(from_uuid(topic_id) for topic_id in sorted(deleted)),
        changed_partitions={from_uuid(key): tuple(states) for key, states in partitions.items()},
        broker_configs=configs,
    ).with_hosted(topics)


async def _changed_topics(
    logged: Sequence[Any], *, accepts_partial: bool
) -> tuple[set[uuid.UUID], dict[uuid.UUID, set[int]]]:
    """Collects the changed topics from rows of `cluster_change`.

    Returns the ids of the topics that changed as a whole, and topic id -> the numbers of single
    partitions that changed. Without `accepts_partial`, every topic counts as changed as a whole.
    """
    whole_topic_ids: set[uuid.UUID] = set()
    partitions_by_topic: defaultdict[uuid.UUID, set[int]] = defaultdict(set)
    slices = TimeSlices()
    for row in logged:
        # A change of whole topics logs no partitions.
        logged_partitions = (row.partitions or {}) if accepts_partial else {}
        for topic_id in row.topic_ids:
            if topic_id.hex in logged_partitions:
                partitions_by_topic[topic_id].update(logged_partitions[topic_id.hex])
            else:
                whole_topic_ids.add(topic_id)
        await slices.pause()
    return whole_topic_ids, partitions_by_topic
