"""A deleted topic's last rows go once nothing is left of it, and periodic work does not read them meanwhile."""

import time
import uuid

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2 import DeleteTopicsRequest
from aquifer_core.cluster_metadata.trash import TRASH_ENABLE
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.journal.release import LogRelease
from aquifer_metadata.adapters.postgres.recovery.manifest import read_manifest
from aquifer_metadata.adapters.postgres.recovery.restore import restore
from aquifer_metadata.adapters.postgres.remote_log.purging import RemoteLogPurging
from aquifer_metadata.adapters.postgres.trash.forgetting import TopicForgetting
from aquifer_metadata.domain.recovery.ports import RestoreOptions
from fixtures.metadata.cluster_calls import create, register
from fixtures.metadata.database_work import counted_database, work_of
from sqlalchemy import text

DAY_MS = 86_400_000
NOW_MS = int(time.time() * 1000)
THEN_MS = NOW_MS - 100 * DAY_MS
ID, OTHER = f"'{uuid.uuid4()}'", f"'{uuid.uuid4()}'"
PARTITIONS = (
    "INSERT INTO remote_log_partition (topic_id, partition, topic, highest_leader_epoch, version, "
    "delete_state, delete_event_timestamp_ms)"
)
DELETED = f"""
{PARTITIONS} SELECT {ID}, generate_series(0, 1), 'job', 0, 3, 2, {THEN_MS};
INSERT INTO remote_log_segment_event (
  topic_id, partition, version, timestamp_ms, reason, trace_id, delete_state)
VALUES ({ID}, 0, 3, {THEN_MS}, '', '', 2);
INSERT INTO offset_gap VALUES ({ID}, 0, 0, 5, true);
INSERT INTO cluster_change (version, broker_ids, topic_ids, deleted_topic_ids, broker_configs)
VALUES (1, '{{}}', '{{}}', ARRAY[{ID}::uuid], '{{}}');
INSERT INTO journal_shard (shard, head_hash, floor) VALUES (0, '', {NOW_MS})
"""
RECOVERY = (
    "INSERT INTO cluster_recovery (id, manifest_sequence, cluster_id_unknown, outdated, "
    "awaited_brokers, excluded_topic_ids)"
)
REMAINS = [
    f"UPDATE remote_log_partition SET delete_event_timestamp_ms = {NOW_MS} WHERE partition = 1",
    "UPDATE remote_log_partition SET delete_state = 1 WHERE partition = 1",
    f"{PARTITIONS} VALUES ({ID}, 2, 'job', 0, 0, NULL, NULL)",
    f"INSERT INTO topic VALUES ({ID}, 'job', 'job', '{{}}')",
    f"INSERT INTO deleted_topic VALUES ({ID}, 'job', '{{}}', '[]', '[]', '[]', 0, 0)",
    (
        f"INSERT INTO remote_log_segment VALUES ({OTHER}, {ID}, 0, 0, 0, 0, 0, 0, 0, 2, '{{0}}', "
        "'{0}', NULL, true, NULL, 1, 0, 0)"
    ),
    f"INSERT INTO coordinated_log (topic_id, partition, shard) VALUES ({ID}, 0, 0)",
    f"INSERT INTO coordinated_chunk VALUES ({OTHER}, 0, 1, 0, {THEN_MS}, {THEN_MS}, '')",
    f"UPDATE journal_shard SET floor = {THEN_MS}",
    f"INSERT INTO wal_file VALUES ({THEN_MS}, 'file', 1, {THEN_MS})",
    f"{RECOVERY} VALUES (1, 0, false, false, '{{}}', ARRAY[{ID}::uuid])",
    f"{RECOVERY} VALUES (1, 0, false, false, '{{1}}', '{{}}')",
]


async def sql(database, statements):
    for statement in statements.split(";"):
        await database.execute(text(statement))


async def count(database, *tables):
    return sum([await database.scalar(text(f"SELECT count(*) FROM {table}")) for table in tables])


@pytest.fixture
async def forgetting(metadata_database):
    await initialize_cluster(metadata_database)
    signal = ChangeSignal(metadata_database)
    return TopicForgetting(metadata_database, signal, SystemClock(), kept_ms=90 * DAY_MS)


async def test_a_topic_leaves_the_tables_and_the_manifest(metadata_database, forgetting):
    await sql(metadata_database, DELETED)
    before = await metadata_database.snapshot(read_manifest)

    assert [await forgetting.forget() for _ in range(2)] == [1, 0]

    after = await metadata_database.snapshot(read_manifest)
    assert (len(before.excluded_topic_ids), before.forgotten_ms) == (1, 0)
    assert (after.excluded_topic_ids, after.gaps, after.forgotten_ms) == ([], [], THEN_MS)
    assert after.version > before.version
    assert not await count(metadata_database, "remote_log_partition", "remote_log_segment_event")


async def test_a_topic_is_remembered_while_anything_may_be_left(metadata_database, forgetting):
    tables = "remote_log_partition remote_log_segment_event offset_gap cluster_change journal_shard topic deleted_topic"
    tables += " remote_log_segment coordinated_log coordinated_chunk wal_file cluster_recovery"
    reset = ";".join(f"DELETE FROM {table}" for table in tables.split())
    for remains in REMAINS:
        await sql(metadata_database, f"{reset}; {DELETED}; {remains}")
        assert await forgetting.forget() == 0, remains


async def test_a_topic_that_left_tiering_long_ago_is_remembered_from_its_deletion(
    metadata_database, forgetting, cluster_stub
):
    """Its logs were written until then, so an earlier `forgotten_ms` would let a rebuild adopt them."""
    await register(cluster_stub, 1)
    await create(cluster_stub, "job", configs={TRASH_ENABLE: "false"})
    await sql(
        metadata_database, f"{PARTITIONS} SELECT topic_id, 0, name, 0, 3, 2, {THEN_MS} FROM topic"
    )

    await cluster_stub.DeleteTopics(DeleteTopicsRequest(names=["job"]))

    assert not await count(metadata_database, "topic", "deleted_topic")
    assert await forgetting.forget() == 0
    assert (await metadata_database.snapshot(read_manifest)).excluded_topic_ids


async def test_an_older_services_manifest_does_not_reset_the_time(metadata_database, forgetting):
    await sql(metadata_database, DELETED)
    await forgetting.forget()
    stored = await metadata_database.snapshot(read_manifest)
    stored.forgotten_ms = 0
    options = RestoreOptions(
        sequence=1, stored_sequence=1, brokers=[1], segment_brokers=[], dry_run=False
    )

    result = await metadata_database.write(lambda session: restore(session, stored, options))

    assert result.source == "manifest"
    assert (await metadata_database.snapshot(read_manifest)).forgotten_ms == THEN_MS


async def test_a_topic_of_kafka_goes_once_no_broker_has_named_it_twice(
    metadata_database, forgetting
):
    await sql(
        metadata_database,
        f"""
        {PARTITIONS}
        VALUES ({ID}, 0, 'job', 0, 3, NULL, NULL), ({OTHER}, 0, 'lasting', 0, 3, NULL, NULL);
        INSERT INTO kafka_topic SELECT topic_id, 'kafka' FROM remote_log_partition;
        INSERT INTO kafka_broker
        VALUES ('kafka', 1, now(), ARRAY[{OTHER}::uuid], ''),
          ('kafka', 2, now() - interval '1 hour', '{{}}', '')
        """,
    )
    assert [await forgetting.forget() for _ in range(2)] == [0, 0]
    await sql(metadata_database, "UPDATE kafka_broker SET reported_at = now()")
    assert [await forgetting.forget() for _ in range(3)] == [0, 1, 0]
    assert await count(metadata_database, "remote_log_partition", "kafka_topic") == 2


async def test_periodic_work_reads_only_recent_deletions_and_ended_pauses(metadata_dsn):
    async with counted_database(metadata_dsn) as database:
        await sql(
            database,
            f"""
            INSERT INTO journal_shard (shard, head_hash) VALUES (0, '');
            {PARTITIONS}
            SELECT gen_random_uuid(), 0, 'job', 0, 3, 2, {THEN_MS} + n
            FROM generate_series(1, 3000) n;
            INSERT INTO topic
            SELECT gen_random_uuid(), n, n, '{{}}'
            FROM generate_series(1, 3000) n;
            INSERT INTO topic
            VALUES ({OTHER}, 'paused', 'paused', '{{"aquifer.expiration.paused": "true"}}');
            INSERT INTO coordinated_log (topic_id, partition, shard)
            SELECT topic_id, 0, 0 FROM topic
            UNION
            SELECT {ID}, 0, 0;
            INSERT INTO coordinated_chunk SELECT topic_id, 0, 1, 0, 1, 1, '' FROM coordinated_log;
            UPDATE coordinated_log SET released_offset = 1 WHERE topic_id = {OTHER};
            ANALYZE
            """,
        )
        release = LogRelease(database, SystemClock())
        purging = RemoteLogPurging(database, SystemClock(), batch_size=10)

        async def periodic_work():
            await release.run()
            await purging.forget_left_over()

        await periodic_work()
        assert await count(database, "coordinated_chunk") == 3002
        assert (await work_of(database, periodic_work)).rows < 100

        await sql(
            database,
            f"""{PARTITIONS} VALUES ({ID}, 0, 'job', 0, 3, 2, {SystemClock().now_ms()});
            UPDATE topic SET configs = '{{}}' WHERE topic_id = {OTHER}""",
        )
        assert (await work_of(database, periodic_work)).rows < 100
        assert await count(database, "coordinated_chunk") == 3000
        assert await count(database, "coordinated_log") == 3001
