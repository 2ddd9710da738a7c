"""`aquifer metadata rebuild` on buckets that a cluster of stateless brokers could have left."""

import uuid
from dataclasses import replace

import builders
import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import (
    ExportManifestResponse,
    RestoreClusterRequest,
)
from aquifer_admin.recovery import expiration
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from aquifer_admin.recovery.journal import writer
from aquifer_client import ConfigResource, cluster_manifests
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.errors import PreconditionError, UnavailableError
from aquifer_core.journal.entries import Bounds, Kind, Marker, Notice, encode_floor
from aquifer_core.journal.generations import start_of
from aquifer_core.journal.logs import COORDINATED_FEATURE
from aquifer_core.journal.placeholder import coordinates_of
from aquifer_core.journal.store import Checkpoint, Chunk, Lease, StoredLog
from aquifer_core.producers.state import ProducerState
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import register
from fixtures.metadata.postgres import new_database
from fixtures.stack.journal_cluster import JournalCluster
from fixtures.stored_journal import (
    COORDINATED,
    LostCluster,
    client_batch,
    key_of,
    placed,
    producers_after,
)

pytestmark = pytest.mark.wide

T = builders.topic_id_partition("t")
NEW_EPOCH = 2 * EPOCH_GAP
APPLY = "aquifer metadata rebuild --apply"


class Cluster(JournalCluster):
    async def log(self, partition=T):
        [log] = await self.journal.logs(0, [key_of(partition)])
        return log

    async def entries(self, partition=T):
        return await super().entries(partition)

    async def own_shard(self):
        [shard] = (await self.journal.claim("owner", "127.0.0.1:1")).shards
        return shard

    async def group_offset(self):
        [found] = (await self.stub.FetchOffsets(pb.FetchOffsetsRequest(group_id="g"))).offsets
        return found.offset

    def stored(self):
        return {each: each.read_bytes() for each in self.store.rglob("*") if each.is_file()}


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with Cluster(tmp_path, metadata_dsn) as running:
        yield running


@pytest.fixture
async def lost(cluster):
    async with cluster.session() as session:
        storage = session.storage
        made = LostCluster(cluster.store, storage.address, storage.channel)
        made.write_manifest(T)
        yield made


async def three_rounds(lost):
    """Idempotent batches at the offsets 0 to 2. Returns their entries and mirror objects."""
    stored = await lost.upload(T, *(client_batch(producer=1, sequence=each) for each in range(3)))
    entries = [placed(each, offset) for offset, each in enumerate(stored)]
    return entries, [await lost.mirrored(T, each) for each in entries]


async def test_segments_mirror_and_recent_files_make_one_log_that_outlives_a_second_loss(
    cluster, lost
):
    """DL-66."""
    lost.write_manifest(T, group_offset=5)
    [old, never_committed] = await lost.upload(T, client_batch(3, producer=1), client_batch())
    await lost.tiered(T, 0, 3, producers_after(placed(old, 0)))
    (await lost.mirrored(T, placed(old, 0))).unlink()
    lost.wal_epoch = 6
    [mirrored] = await lost.upload(T, client_batch())
    await lost.mirrored(None, encode_floor(5))
    await lost.mirrored(T, placed(mirrored, 3))
    _, unmirrored = await lost.upload(
        T, client_batch(3, producer=1), client_batch(2, producer=1, sequence=3)
    )
    before = cluster.stored()

    planned = (await cluster.json("aquifer metadata rebuild"))["journal"]
    assert cluster.stored() == before
    assert not (await cluster.journal.describe()).shards
    assert (await cluster.json(APPLY))["journal"] == planned
    [row] = planned["partitions"]
    assert (row["untiered_from"], row["reordered_from"], row["next_offset"]) == (3, 4, 6)
    assert (row["left_out"], row["gaps"], planned["damage"]) == (1, [], [])

    # The former owner's late round must not count, however the rebuild is repeated.
    await lost.mirrored(T, placed(never_committed, 4))
    for loses_database in (False, True, False):
        assert await cluster.entries() == [placed(mirrored, 3), placed(unmirrored, 4, NEW_EPOCH)]
        log = await cluster.log()
        assert (log.bounds[1:], log.end_offset) == ((0, 3, 0), 6)
        assert ProducerState.from_snapshot(6, log.producers).get(1).last_sequence == 4
        assert (await cluster.topics())["t"].partitions[0].leader_epoch > log.bounds.leader_epoch
        assert await cluster.group_offset() == 4
        [shard] = (await cluster.journal.describe()).shards
        assert max(each.last_sequence for each in await lost.mirror.objects()) == shard.head[0]
        if loses_database:
            await cluster.lose_database()
        await cluster.json(APPLY)


async def test_topics_change_after_the_manifest(cluster, lost):
    deleted, expired, replaced = map(builders.topic_id_partition, ("deleted", "expired", "again"))
    short_lived, again = (builders.topic_id_partition("again") for _ in range(2))
    new, added = builders.topic_id_partition("new", 1), replace(T, partition=2)
    lost.write_manifest(T, expired, replaced, offsets={"expired": (40, 40)}, deleted=[deleted])
    for partition in (deleted, replaced, short_lived, new, added, again):
        [stored] = await lost.upload(partition, client_batch(2))
        await lost.mirrored(partition, placed(stored, 0, 7))
    lost.wal_epoch = 6
    await lost.mirrored(None, encode_floor(5))

    await cluster.json(APPLY)

    topics = await cluster.topics()
    counts = {name: len(each.partitions) for name, each in topics.items()}
    assert counts == {"t": 3, "expired": 1, "again": 1, "new": 2}
    assert topics["again"].topic_id == str(again.topic_id)
    assert (COORDINATED | {"retention.ms": "-1"}).items() <= dict(topics["new"].configs).items()
    assert topics["new"].partitions[1].leader_epoch == 7 + NEW_EPOCH + EPOCH_GAP
    kept = {T: 0, replace(T, partition=1): 0, added: 2, expired: 40, again: 2, new: 2}
    asked = map(key_of, (*kept, deleted, replaced, short_lived))
    ends = {each.key: each.end_offset for each in await cluster.journal.logs(0, list(asked))}
    assert ends == {key_of(each): end for each, end in kept.items()}

    await register(cluster.stub, 1, features=[COORDINATED_FEATURE])
    undone = pb.NewTopic(
        name="deleted",
        topic_id=str(deleted.topic_id),
        num_partitions=1,
        replication_factor=1,
        configs=COORDINATED,
    )
    response = await call_unary(cluster.stub.CreateTopics, pb.CreateTopicsRequest(topics=[undone]))
    assert "would start at 0 again" in response.results[0].error_message


async def test_a_repeat_keeps_the_successor_of_a_deleted_topic(cluster, lost):
    _, paths = await three_rounds(lost)
    paths[1].unlink()
    predecessor, successor = (builders.topic_id_partition("again") for _ in range(2))
    for partition in (predecessor, successor):
        [stored] = await lost.upload(partition, client_batch())
        await lost.mirrored(partition, placed(stored, 0))

    for _ in range(2):
        await cluster.json(APPLY, exit_code=1)
        assert (await cluster.topics())["again"].topic_id == str(successor.topic_id)


async def test_a_topic_that_a_restore_has_only_reserved_gets_no_log(cluster, lost):
    lost.move_to_trash(partitions=[{}], restored_from=str(uuid.uuid4()))
    await lost.tiered(T, 10, 5)

    await cluster.json(APPLY)

    assert not await cluster.journal.logs(0, [key_of(T)])


@pytest.mark.parametrize("is_in_trash", [False, True])
async def test_copying_resumes_at_a_segment_that_never_arrived(
    cluster, lost, metadata_dsn, is_in_trash
):
    if is_in_trash:
        lost.move_to_trash()
    await three_rounds(lost)
    for offset in (0, 2):
        await lost.tiered(T, offset, 1)

    await cluster.json(APPLY)

    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        found = await connection.execute("SELECT highest_offset FROM remote_log_epoch")
        assert await found.fetchall() == [(0,)]


async def test_a_cluster_is_found_by_its_mirror_alone(cluster, lost):
    entries, _ = await three_rounds(lost)
    cluster.manifests()[0].unlink()
    assert (await cluster.json(APPLY))["cluster"]["cluster_id"] == "lost"
    assert (list(await cluster.topics()), await cluster.entries()) == (["t"], entries)


async def test_the_later_owner_of_a_forked_journal_keeps_its_offsets(cluster, lost):
    shared, former, resent, later = await lost.upload(T, *[client_batch()] * 4)
    lost.wal_epoch = 6
    await lost.mirrored(T, placed(shared, 0))
    fork = lost.head
    await lost.mirrored(T, placed(former, 1), placed(resent, 2))
    lost.head, lost.term = fork, 11
    await lost.mirrored(T, placed(resent, 1), placed(later, 2))
    await lost.mirrored(None, encode_floor(5))

    await cluster.json(APPLY)

    kept = [placed(shared, 0), placed(resent, 1), placed(later, 2)]
    assert await cluster.entries() == [*kept, placed(former, 3, NEW_EPOCH)]


@pytest.mark.parametrize(
    ("harm", "named"),
    [
        (lambda path: path.write_bytes(b"rot"), "5/0-10-2 is corrupt"),
        (lambda path: path.unlink(), "rounds 2-2"),
    ],
    ids=["corrupt", "missing"],
)
async def test_damage_is_reported_until_a_repeat_finds_the_object_restored(
    cluster, lost, harm, named
):
    entries, paths = await three_rounds(lost)
    intact = paths[1].read_bytes()
    harm(paths[1])

    for _ in range(2):
        journal = (await cluster.json(APPLY, exit_code=1))["journal"]
        assert named in journal["damage"][0]
        assert journal["partitions"][0]["reordered_from"] == 1
        assert await cluster.entries() == entries
    # A coordinator writes floors before any broker has started.
    shard = await cluster.own_shard()
    lost.head, lost.term, lost.wal_epoch = shard.head, shard.term, shard.floor + 2
    await lost.mirrored(None, encode_floor(shard.floor + 1))

    paths[1].write_bytes(intact)
    await cluster.json(APPLY)
    assert await cluster.entries() == entries


async def test_damaged_wal_files_and_a_lost_end_are_reported(cluster, lost):
    stored = [(await lost.upload(T, client_batch()))[0] for _ in range(4)]
    missing, rotten, truncated, _ = (lost.wal_file(coordinates_of(each).file) for each in stored)
    await lost.mirrored(T, placed(stored[0], 0))
    lost.write_manifest(T, offsets={"t": (0, 3)})
    missing.unlink()
    rotten.write_bytes(b"x" + rotten.read_bytes()[1:])
    truncated.write_bytes(b"x")

    damage = "\n".join((await cluster.json(APPLY, exit_code=1))["journal"]["damage"])

    assert "t-0: WAL file 5/1-1-0, which has offset 0, is missing" in damage
    assert "t-0: its section of WAL file 5/1-1-1 is corrupt" in damage
    assert "5/1-1-2 is corrupt: it has no trailer" in damage
    assert "t-0: offsets 1-2 are missing" in damage
    assert await cluster.entries() == [placed(stored[0], 0), placed(stored[3], 3, NEW_EPOCH)]


async def test_old_epochs_are_free_only_after_confirmation(cluster, lost):
    await lost.upload(T, client_batch())
    lost.wal_epoch = 6
    await lost.mirrored(None, encode_floor(5))
    await cluster.json(APPLY)
    assert not (await cluster.journal.epoch_use()).is_free(5)

    async with cluster.session() as session:
        await session.metadata.alter_configs(ConfigResource.TOPIC, "t", [expiration._RESUME])

    use = await cluster.journal.epoch_use()
    free = {each.term: use.is_free(each.wal_epoch) for each in await lost.mirror.objects()}
    assert (use.is_free(5), free) == (True, {lost.term: True, 1: False})


@pytest.mark.parametrize("parts", [0, 4, 100])
async def test_nothing_runs_on_an_interrupted_rebuild_and_a_repeat_completes_it(
    cluster, lost, monkeypatch, parts
):
    entries, _ = await three_rounds(lost)
    write, budget = writer.GenerationWriter._write, iter(range(parts))

    async def interrupted(self, term, *, is_last):
        if next(budget, None) is None and not is_last:
            raise InterruptedError
        await write(self, term, is_last=False)
        if is_last:
            raise InterruptedError  # The mirror is sealed, and the database still waits.

    monkeypatch.setattr(writer, "_PART_BYTES", 50)
    monkeypatch.setattr(writer, "_CHUNK_ENTRIES", 1)
    with monkeypatch.context() as patch:
        patch.setattr(writer.GenerationWriter, "_write", interrupted)
        with pytest.raises(InterruptedError):
            await cluster.json(APPLY)
    assert (await cluster.own_shard()).owner != "owner"
    with pytest.raises(UnavailableError, match="journal is not restored"):
        await register(cluster.stub, 1)
    assert await cluster.journal.epoch_use() is None

    await cluster.json(APPLY)
    assert await cluster.entries() == entries
    snapshot, expected = (await cluster.log()).producers, producers_after(*entries)
    # The producer's expiry counts from the rebuild.
    rebuilt_ms = ProducerState.from_snapshot(3, snapshot).get(1).last_timestamp_ms
    assert rebuilt_ms > expected.get(1).last_timestamp_ms
    expected.get(1).last_timestamp_ms = rebuilt_ms
    assert snapshot == expected.to_snapshot()
    assert (await cluster.own_shard()).owner == "owner"


async def test_a_database_supplies_what_the_mirror_lacks(cluster, lost):
    await cluster.json(APPLY)
    shard, shards = await cluster.own_shard(), await cluster.journal.describe()
    lease = Lease(0, shard.term)
    lost.head, lost.term, lost.wal_epoch = shard.head, shard.term, shards.wal_epoch
    first, second, third = await lost.upload(T, *[client_batch()] * 3)
    entries = [placed(first, 0), placed(third, 1), placed(second, 2)]
    await cluster.journal.append(lease, lost.head, lost.order(T, entries[0]))
    checkpoint = Checkpoint(
        sequence=lost.head.sequence,
        floor=lost.wal_epoch,
        logs=[StoredLog(key_of(T), Bounds(), 1, b"")],
        chunks=[Chunk(key_of(T), 0, 1, lost.wal_epoch, lost.wal_epoch, entries[0])],
    )
    await cluster.journal.checkpoint(lease, checkpoint)
    await cluster.journal.append(lease, lost.head, lost.order(T, *entries[1:]))

    # The first attempt replaces the database's rounds.
    for _ in range(2):
        journal = (await cluster.json(APPLY, exit_code=1))["journal"]
        assert ["are missing from the mirror" in each for each in journal["damage"]] == [True]
        assert await cluster.entries() == entries


async def test_the_rounds_of_a_corrupt_last_object_outlive_the_database_that_had_them(
    cluster, lost
):
    await cluster.json(APPLY)
    shard, shards = await cluster.own_shard(), await cluster.journal.describe()
    lost.head, lost.term, lost.wal_epoch = shard.head, shard.term, shards.wal_epoch
    second, first = await lost.upload(T, *[client_batch()] * 2)
    entries = [placed(first, 0), placed(second, 1)]
    await cluster.journal.append(Lease(0, shard.term), shard.head, lost.order(T, *entries))
    lost.head = shard.head
    (await lost.mirrored(T, *entries)).write_bytes(b"rot")

    for _ in range(2):
        await cluster.json(APPLY, exit_code=1)
        assert await cluster.entries() == entries


async def test_a_rehearsal_writes_only_its_database(
    cluster, lost, tmp_path, postgres_dsn, metadata_template
):
    entries, _ = await three_rounds(lost)
    before = cluster.stored()
    with new_database(postgres_dsn, metadata_template) as dsn:
        async with Cluster(tmp_path, dsn, read_only=True) as rehearsal:
            assert (await rehearsal.json(APPLY))["cluster"]["read_only"]
            assert await rehearsal.entries() == entries
    assert cluster.stored() == before


async def test_a_command_that_predates_the_journal_cannot_restore_coordinated_topics(cluster, lost):
    restore = ClusterRestore(
        options=RestoreClusterRequest(sequence=1, stored_sequence=1),
        data=cluster.manifests()[0].read_bytes(),
    )
    async with cluster.session() as session:
        with pytest.raises(PreconditionError, match="the aquifer command of this release"):
            await restore.run(session.metadata, dry_run=False)


async def test_a_topic_created_with_a_known_id_continues_its_log(cluster, lost):
    """After a rebuild of segments alone, and after a deletion."""
    await lost.tiered(T, 10, 5)
    await cluster.json("aquifer metadata rebuild --segments-only --apply")
    await register(cluster.stub, 1, features=[COORDINATED_FEATURE])

    async def create(configs):
        new = pb.NewTopic(
            name="t",
            topic_id=str(T.topic_id),
            num_partitions=1,
            replication_factor=1,
            configs=configs,
        )
        response = await call_unary(cluster.stub.CreateTopics, pb.CreateTopicsRequest(topics=[new]))
        return response.results[0].error_message

    assert not await create(COORDINATED)
    assert (await cluster.log())[1:3] == (Bounds(0, 10, 15, 0), 15)

    await call_unary(cluster.stub.DeleteTopics, pb.DeleteTopicsRequest(names=["t"]))
    assert "diskless.mode=coordinator" in await create({})
    assert not await create(COORDINATED)
    assert (await cluster.log()).end_offset == 15


async def test_each_shard_keeps_its_logs_and_its_own_floor(cluster, lost):
    """The owner of shard 1 has died with unmirrored batches, and the floor of shard 0 has passed their files."""
    u, unknown, gone = map(builders.topic_id_partition, ("u", "unknown", "gone"))
    second, third = lost.with_shard(1), lost.with_shard(2)
    lost.write_manifest(T, u, shards={"u": 1}, deleted=[gone])
    await second.mirrored(None, encode_floor(4))
    await third.mirrored(gone, Bounds().encode())
    await third.mirrored(None, encode_floor(4))
    [mirrored, _never_committed] = await lost.upload(T, client_batch(), client_batch())
    await lost.mirrored(T, placed(mirrored, 0))
    [acknowledged] = await second.upload(u, client_batch())
    [of_new_topic] = await second.upload(unknown, client_batch())
    lost.wal_epoch = 6
    await lost.mirrored(None, encode_floor(5))

    for loses_database in (False, True, False):
        assert (await cluster.json(APPLY))["journal"]["damage"] == []
        assert await cluster.entries() == [placed(mirrored, 0)]
        assert await cluster.entries(u) == [placed(acknowledged, 0, NEW_EPOCH)]
        assert await cluster.entries(unknown) == [placed(of_new_topic, 0, NEW_EPOCH)]
        topics = await cluster.topics()
        assert [topics[name].partitions[0].shard for name in "tu"] == [0, 1]
        assert await cluster.journal.logs(1, [key_of(u)])
        names = await lost.mirror.objects()
        for info in (await cluster.journal.describe()).shards:
            last = max(each.last_sequence for each in names if each.shard == info.shard)
            assert last == info.head.sequence == info.checkpoint_sequence
        await cluster.journal.require_round(2, third.head.sequence)
        if loses_database:
            await cluster.lose_database()


async def test_a_database_from_before_a_shard_and_its_partition_gets_both_back(cluster, lost):
    entries, _ = await three_rounds(lost)
    await cluster.json(APPLY)
    shards, added = await cluster.journal.describe(), replace(T, partition=1)
    second = lost.with_shard(1)
    second.head, second.wal_epoch = start_of(1), shards.wal_epoch
    await second.mirrored(None, encode_floor(shards.wal_floor))
    mirrored, unmirrored = await second.upload(added, client_batch(), client_batch())
    await second.mirrored(added, placed(mirrored, 0))
    with pytest.raises(UnavailableError, match="out of date"):
        await cluster.journal.require_round(1, second.head.sequence)

    assert (await cluster.json(APPLY))["journal"]["damage"] == []

    assert await cluster.entries() == entries
    assert await cluster.entries(added) == [placed(mirrored, 0), placed(unmirrored, 1, NEW_EPOCH)]
    assert [each.shard for each in (await cluster.topics())["t"].partitions] == [0, 1]
    await cluster.journal.require_round(1, second.head.sequence)


async def test_a_notice_in_one_shard_ends_only_its_own_transaction_in_another(cluster, lost):
    u, second = builders.topic_id_partition("u"), lost.with_shard(1)
    lost.write_manifest(T, u, shards={"u": 1})

    def batch(producer, epoch=0, sequence=0):
        return client_batch(producer=producer, epoch=epoch, sequence=sequence, transactional=True)

    firsts = await second.upload(u, *map(batch, range(1, 9)))
    await second.mirrored(u, *map(placed, firsts, range(8), strict=True))
    # The next transactions of the producers 1 and 2, and a batch that the abort of 3 has fenced.
    await second.upload(u, batch(1, sequence=1), batch(2, epoch=1), batch(3, sequence=1))
    ending = [
        Notice(8, 1, 0, 0, 0, commit=True),
        Notice(8, 2, 1, 0, 0, commit=True),
        Notice(8, 3, 1, 0, 0, commit=False),
    ]
    of_earlier_transaction = Notice(3, 4, 0, 0, 0, commit=True)
    of_later_epoch = Notice(8, 5, 2, 0, 1, commit=True)
    beyond_the_mirror = Notice(9, 6, 0, 0, 0, commit=True)
    of_former_coordinator = Notice(8, 7, 0, -2, 0, commit=True)
    others = of_earlier_transaction, of_later_epoch, beyond_the_mirror, of_former_coordinator
    await lost.mirrored(u, *(each.encode() for each in (*ending, *others)))

    for _ in range(2):
        journal = (await cluster.json(APPLY))["journal"]
        assert journal["damage"] == []
        assert [(x["next_offset"], x["open_transactions"]) for x in journal["partitions"]] == [
            (0, 0),
            (13, 7),
        ]
        markers = [Marker.decode(x) for x in await cluster.entries(u) if x[0] == Kind.MARKER]
        found = [(x.offset, x.producer_id, x.commit) for x in markers]
        assert found == [(8, 1, True), (9, 2, True), (10, 3, False)]
        assert await cluster.journal.logs(1, [key_of(u)])


async def test_the_manifest_waits_for_the_mirror_of_each_shard(lost, monkeypatch):
    monkeypatch.setattr(cluster_manifests, "_MIRROR_WAITS_S", (0,))
    await three_rounds(lost)
    summary = ExportManifestResponse(journal_sequence=3, other_journal_sequences={1: 1})
    exported = cluster_manifests.ExportedManifest(summary, b"")
    with pytest.raises(UnavailableError, match=r"round 1 .* in shard 1"):
        await exported.await_mirror(lost.mirror.objects, SystemClock())
    await lost.with_shard(1).mirrored(None, encode_floor(4))
    await exported.await_mirror(lost.mirror.objects, SystemClock())
