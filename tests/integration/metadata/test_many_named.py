"""Requests with any number of topics or partitions work, despite PostgreSQL's limit of 65,535 parameters."""

from contextlib import aclosing

import pytest
from aquifer_core.cluster_metadata.topology import GroupOffset, TopicPartition
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster.partitions import SqlPartitionStore
from aquifer_metadata.adapters.postgres.cluster.watch import SqlClusterWatch
from aquifer_metadata.adapters.postgres.coordination.groups import SqlGroupStore
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

MANY = 66_000
NAMED = [TopicPartition(topic="orders", partition=number) for number in range(MANY // 2)]
KNOWN = GroupOffset(topic="orders", partition=MANY // 2 - 1, offset=7)
CHANGE_OF_MANY = """
WITH moved AS (UPDATE cluster SET version = version + 1 RETURNING version),
made AS (
  INSERT INTO topic (topic_id, name, collision_name, configs)
  SELECT md5(n::text)::uuid, n::text, n::text, '{}' FROM generate_series(1, :many) n RETURNING topic_id)
INSERT INTO cluster_change (version, broker_ids, topic_ids, deleted_topic_ids, broker_configs)
SELECT version, '{}', (SELECT array_agg(topic_id) FROM made), '{}', '{}' FROM moved
"""


async def test_offsets_of_many_partitions_are_read_and_deleted(metadata_database: Database) -> None:
    """A group that follows a whole cluster, as one that mirrors it does."""
    groups = SqlGroupStore(metadata_database)
    await groups.commit("mirror", [KNOWN])
    assert list(await groups.fetch("mirror", NAMED)) == [KNOWN]
    await groups.delete("mirror", NAMED)
    assert list(await groups.fetch("mirror", [])) == []


@pytest.mark.wide
async def test_a_change_of_many_topics_reaches_the_watches(metadata_database: Database) -> None:
    """A broker that has registered again leads everything of it under another leader epoch."""
    await cluster_log.initialize_cluster(metadata_database)

    async def change(connection: AsyncConnection) -> int:
        version = await cluster_log.current_version(connection)
        await connection.execute(text(CHANGE_OF_MANY), {"many": MANY})
        return version

    version = await metadata_database.write(change)
    watch = SqlClusterWatch(metadata_database, ChangeSignal(metadata_database), SystemClock())
    async with aclosing(watch.changes(version)) as changes:  # type: ignore[type-var]
        delta = await anext(changes)
    assert not delta.is_snapshot
    assert len(delta.topics) == MANY


async def test_an_election_that_names_many_partitions_is_handled(
    metadata_database: Database,
) -> None:
    await cluster_log.initialize_cluster(metadata_database)
    partitions = SqlPartitionStore(metadata_database, ChangeSignal(metadata_database))
    with pytest.raises(RemoteResourceNotFoundError):
        await partitions.elect_leaders(NAMED, unclean=False)
