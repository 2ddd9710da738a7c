"""The manifest and the audit read what has changed, and find what a reading of everything finds."""

import gzip
import json

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import ExportManifestRequest
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.adapters.audit_follower import AuditFollower
from aquifer_manager.adapters.audit_survey import Surveyor
from aquifer_manager.domain.audit import Audits
from aquifer_metadata.adapters.postgres.coordination.group_lag import SqlGroupLagStore
from aquifer_metadata.adapters.postgres.coordination.groups import SqlGroupStore
from aquifer_metadata.adapters.postgres.engine.change_marks import (
    MarkPruner,
    Subject,
    changes_since,
)
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.recovery import manifest, manifest_cache, packed_list
from aquifer_metadata.adapters.postgres.recovery.manifest_cache import ManifestCache
from aquifer_metadata.adapters.postgres.wal import epochs
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream
from fixtures.metadata.cluster_calls import create, register, snapshot
from fixtures.metadata.lag_rounds import add_groups, add_topics, spread, table_reads
from fixtures.polling import eventually
from sqlalchemy import text

ONE = "md5('1')::uuid"


async def run(database, *statements):
    for statement in statements:
        await database.execute(text(statement))


async def since(database, cursor):
    return await database.snapshot(lambda session: changes_since(session, cursor, list(Subject)))


async def current(database, cache):
    """Refreshes a cache, and checks it against a manifest that is read whole."""

    async def both(connection):
        await cache.refresh(connection)
        return await manifest.read_manifest(connection)

    def canonical(value):
        return {
            name: sorted(map(json.dumps, field)) if isinstance(field, list) else field
            for name, field in value.model_dump(mode="json").items()
        }

    whole = await database.snapshot(both)
    cached = manifest.decode(b"".join(cache.encoded().members))
    assert canonical(cached) == canonical(whole)
    return cached


@pytest.fixture
async def database(metadata_database, cluster_stub):
    await register(cluster_stub, 1)
    await add_topics(metadata_database, 6, 10)
    await add_groups(metadata_database, 4)
    return metadata_database


async def test_the_cached_manifest_follows_every_table(database, cluster_stub, monkeypatch):
    monkeypatch.setattr(packed_list, "_BLOCK_BYTES", 3000)
    monkeypatch.setattr(manifest_cache, "_KEYS_PER_STEP", 5)
    monkeypatch.setattr(manifest_cache, "_ROWS_PER_STEP", 7)
    cache = ManifestCache()
    await current(database, cache)
    offsets = [pb.GroupOffset(topic="t1", partition=0, offset=5, metadata="a\0b")]
    await cluster_stub.CommitOffsets(pb.CommitOffsetsRequest(group_id="g\0", offsets=offsets))
    for statement in (
        "UPDATE group_offset SET \"offset\" = 7 WHERE topic = 't2' AND partition = 3",
        "DELETE FROM group_offset WHERE topic = 't3' OR partition = 9",
        "INSERT INTO group_state VALUES ('g', 1, '{}'), ('h', 1, '{}')",
        "DELETE FROM group_state WHERE group_id = 'g'",
        f"UPDATE share_state SET start_offset = 3 WHERE topic_id = {ONE}",
        f"DELETE FROM share_state WHERE topic_id = {ONE}",
        "INSERT INTO acl VALUES (2, 't', 3, 'User:a', '*', 2, 3)",
        "DELETE FROM acl",
        f"UPDATE topic_partition SET replicas = '{{0, 8}}' WHERE topic_id = {ONE}",
        f"INSERT INTO coordinated_log (topic_id, partition, shard, end_offset) VALUES ({ONE}, 1, 0, 9)",
        f"INSERT INTO partition_bounds (topic_id, partition, end_offset) VALUES ({ONE}, 1, 12)",
        f"INSERT INTO kept_start VALUES ({ONE}, 0, 3, '[]')",
        "UPDATE kept_start SET start_offset = 4",
        "UPDATE kept_start SET steps = '[[4, 6, 1, 1, 9], [6, 8, 2, 2, 10]]'",
        f"INSERT INTO offset_gap VALUES ({ONE}, 0, 1, 2, true)",
        (
            "INSERT INTO remote_log_partition (topic_id, partition, topic, highest_leader_epoch, "
            f"version, earliest_log_offset) VALUES ({ONE}, 0, 't1', 0, 1, 4)"
        ),
        f"INSERT INTO deleted_topic VALUES (md5('x')::uuid, 'x', '{{}}', '[]', '[]', '[]', 1, {2**62})",
        f"DELETE FROM topic WHERE topic_id = {ONE}",
        "TRUNCATE share_state",
    ):
        await run(database, statement)
        cached = await current(database, cache)

    assert [(o.group_id, o.metadata) for o in cached.group_offsets if o.metadata] == [
        ("g\0", "a\0b")
    ]
    assert [topic.name for topic in cached.topics] == ["t2", "t3", "t4", "t5", "t6"]
    await current(database, fresh := ManifestCache())
    assert fresh.encoded().digest == cache.encoded().digest


async def test_one_commit_reads_one_groups_offsets_in_one_topic(database, monkeypatch):
    cache, read, entry_of = ManifestCache(), [], manifest_cache._offsets_entry
    await database.snapshot(cache.refresh)
    monkeypatch.setattr(
        manifest_cache, "_offsets_entry", lambda row: read.append(row["topic"]) or entry_of(row)
    )
    monkeypatch.setattr(manifest_cache, "_json", lambda name, _: read.append(name))

    await database.snapshot(cache.refresh)
    await run(
        database,
        "UPDATE group_offset SET \"offset\" = 1 WHERE topic = 't2' AND partition = 0 AND group_id LIKE '%1'",
    )
    await database.snapshot(cache.refresh)

    assert read == ["t2"]


async def test_a_commit_that_becomes_visible_late_is_not_missed(database, metadata_dsn):
    cache = ManifestCache()
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as late:
        await late.execute("UPDATE group_offset SET \"offset\" = 1 WHERE topic = 't1'")
        await run(database, "UPDATE group_offset SET \"offset\" = 2 WHERE topic = 't2'")
        await current(database, cache)
        await current(database, cache)

    assert {1, 2} < {offset.offset for offset in (await current(database, cache)).group_offsets}


async def test_a_cursor_is_void_once_its_marks_are_pruned_or_the_database_is_rebuilt(database):
    cursor, pruner = (await since(database, "")).cursor, MarkPruner(database)
    await run(database, "DELETE FROM group_offset WHERE topic = 't1'")
    assert len((await since(database, cursor)).marks[Subject.OFFSETS]) == 4

    async def is_pruned():
        await pruner.prune()
        return await database.scalar(text("SELECT count(*) FROM change_mark")) == 1

    await eventually(is_pruned)
    cursor, marks = await since(database, cursor)
    assert marks is None
    assert (await since(database, cursor)).marks == {}
    await run(database, f"UPDATE cluster SET version = version + {2**33}")
    for void in (cursor, "nonsense"):
        assert (await since(database, void)).marks is None


async def test_an_idle_cluster_exports_nothing(
    database, metadata_channel, cluster_stub, monkeypatch
):
    cluster_id, stored = (await snapshot(cluster_stub)).snapshot.cluster_id, 0

    async def export():
        request = ExportManifestRequest(
            cluster_id=cluster_id, stored_sequence=stored, skip_unchanged=True, accepts_summary=True
        )
        method = ClusterRecoveryServiceStub(metadata_channel).ExportManifest
        (part,) = [part async for part in call_stream(method, request)]
        return part

    await run(database, """UPDATE topic SET configs = '{"diskless.enable": "true"}'""")
    assert len(json.loads(gzip.decompress((await export()).data))["group_offsets"]) == 240
    assert (await export()).data, "the first was not stored"
    stored = 2
    await run(database, "UPDATE cluster SET wal_epoch = 0")
    await epochs.tick(database, ChangeSignal(database))
    assert await database.scalar(text("SELECT idle_versions FROM cluster"))
    same = await export()
    assert (same.is_unchanged, same.sequence, same.data) == (True, 2, b"")

    await run(database, "DELETE FROM group_offset WHERE partition > 0")
    assert len(json.loads(gzip.decompress((await export()).data))["group_offsets"]) == 24
    monkeypatch.setattr(manifest, "MAX_JSON_BYTES", 1000)
    too_large = await export()
    assert too_large.used_percent > 100
    assert not too_large.data


async def test_the_audit_reads_only_changed_topics_and_keeps_its_findings(
    metadata_channel, metadata_database, cluster_stub, monkeypatch
):
    await register(cluster_stub, 1)
    ids = [(await create(cluster_stub, name, num_partitions=3)).topic.topic_id for name in "ab"]
    surveyor = Surveyor(metadata_channel, GrpcRemoteLogMetadataManager(), connect)
    follower, found = AuditFollower(surveyor, metadata_channel, SystemClock()), []
    audits = Audits(surveyor.survey, found.append, SystemClock(), (), follower.survey)
    read, stored = [], surveyor.stored
    monkeypatch.setattr(surveyor, "stored", lambda *asked: read.append(asked) or stored(*asked))

    async def audit():
        read.clear()
        await audits.run()
        return [finding.code for finding in found[-1]], [asked[1] for asked in read]

    assert await audit() == ([], [sorted(ids)])
    await audit()
    assert await audit() == ([], [])

    await run(
        metadata_database,
        (
            "INSERT INTO coordinated_log (topic_id, partition, shard, end_offset) SELECT "
            "topic_id, 1, 0, 9 FROM topic WHERE name = 'b'"
        ),
    )
    assert await audit() == (["journal_damaged"], [[ids[1]]])
    assert await audit() == (["journal_damaged"], [])
    report = await audits.report("")
    assert (report.findings, report.partitions) == (found[-2], 6)

    await run(metadata_database, "DELETE FROM coordinated_log")
    assert await audit() == ([], [[ids[1]]])
    await create(cluster_stub, "c")
    assert (await follower.survey()).partitions == 7


async def test_lag_and_expiry_read_only_the_offsets_that_changed(metadata_dsn):
    day_ms = 86_400_000
    async with Database(DatabaseOptions(dsn=metadata_dsn, pool_size=1)) as database:
        await add_topics(database, 20, 10)
        await add_groups(database, 20)
        await run(database, f"UPDATE group_offset SET retained_from_ms = {day_ms}", "ANALYZE")
        ends = (await spread(database, 1))[0]
        lags, groups = SqlGroupLagStore(database), SqlGroupStore(database)

        async def measure(now_ms):
            before = await table_reads(database, ["group_offset"])
            summary = await lags.summarize(LagKind.CONSUMER, 0, ends, 5)
            due = await groups.due(now_ms, day_ms)
            reads = await table_reads(database, ["group_offset"]) - before
            return summary.other_lag + sum(lag.lag for lag in summary.largest), len(due), reads.rows

        assert (await measure(day_ms))[:2] == (4000, 0)
        assert await measure(day_ms + 60_000) == (4000, 0, 0)
        await run(
            database,
            """UPDATE group_offset SET "offset" = "offset" - 1, retained_from_ms = 0
               WHERE topic = 't1' AND partition = 0 AND group_id LIKE '%20'""",
        )
        *found, rows = await measure(day_ms + 120_000)
        assert found == [4001, 1]
        assert rows <= 600
        assert (await measure(2 * day_ms))[1] == 400
