"""`JournalStore`: on PostgreSQL through gRPC, and the one in memory that the coordinator's simulation runs on."""

import asyncio
from dataclasses import replace

import psycopg
import pytest
import pytest_asyncio
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.errors import (
    CorruptIndexError,
    ErrorReason,
    InvalidRequestError,
    NotLeaderError,
    UnavailableError,
)
from aquifer_core.formats.log_dir.producer_rows import join_snapshots
from aquifer_core.formats.log_dir.producer_snapshot import decode_producers
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.generations import start_of
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import Checkpoint, Chunk, Lease, ShardClaim, ShardReport, StoredLog
from aquifer_core.journal.stubs import stub, stub_size
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.journal import store as sql_store
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from fixtures.coordinator.commits import KEYS, TOPIC_ID, snapshot_with
from fixtures.coordinator.journals import MemoryJournal, MemoryShards, now_s
from fixtures.coordinator.services import start_logs
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.postgres import new_database

pytestmark = pytest.mark.asyncio(loop_scope="module")

_RESET = """
DELETE FROM journal; DELETE FROM coordinated_chunk; DELETE FROM coordinated_log; DELETE FROM journal_shard;
DELETE FROM coordinator; UPDATE cluster_recovery SET outdated = false
"""


class Postgres(GrpcJournalStore):
    def __init__(self, channel, dsn):
        super().__init__(channel)
        self.dsn = dsn

    def sql(self, statements):
        with psycopg.connect(self.dsn) as connection:
            connection.execute(statements)

    def set_lease(self, left_s, where="true"):
        self.sql(
            f"UPDATE journal_shard SET lease_expires_at = now() + interval '{left_s} s' WHERE {where}"
        )

    def keep_coordinators(self):
        self.sql("UPDATE coordinator SET seen_at = now() + interval '1 hour'")


class Memory(MemoryJournal):
    def set_lease(self, left_s):
        self.expires_s = now_s() + left_s

    def keep_coordinators(self):
        self._seen_s = dict.fromkeys(self._seen_s, now_s() + 3600)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        async with (
            running_server(metadata_settings(dsn)) as running,
            connect(f"127.0.0.1:{running.port}") as channel,
        ):
            yield Postgres(channel, dsn)


@pytest.fixture
def postgres(server):
    server.sql(_RESET)
    start_logs(server.dsn, len(KEYS))
    return server


@pytest.fixture(params=["postgres", "memory"])
def store(request):
    return request.getfixturevalue("postgres") if request.param == "postgres" else Memory(KEYS)


async def claim(store, owner="a", problem=""):
    [info] = (await store.claim(owner, f"{owner}:1", problem)).shards
    return info


async def own(store, owner="a"):
    """A lease that outlasts a stalled test."""
    info = await claim(store, owner)
    store.set_lease(3600)
    return Lease(0, info.term)


async def shard_of(store):
    return (await store.describe()).shards[0]


async def write(store, lease, *wal_epochs, body=b""):
    rounds, head = [], (await shard_of(store)).head
    for wal_epoch in wal_epochs:
        rounds.append(added := Round.after(head, lease.term, wal_epoch, body))
        await store.append(lease, head, added)
        head = added.head
    return rounds


async def rounds_of(store, after=0):
    return [each async for each in store.rounds(0, after)]


def saved(sequence, logs=(), chunks=(), floor=-1):
    return Checkpoint(sequence=sequence, floor=floor, logs=logs, chunks=chunks)


async def test_a_lease_is_exclusive_and_continues_in_a_new_term_once_it_has_ended(store):
    first = await own(store)
    assert (await claim(store, "b")).owner == "a"
    renewed = await claim(store, "a", "it hurts")
    assert (renewed.term, renewed.address, renewed.problem) == (first.term, "a:1", "it hurts")

    store.set_lease(-1)
    ended = await shard_of(store)
    assert (ended.owner, ended.address, ended.problem) == ("", "", "")
    with pytest.raises(NotLeaderError):
        await write(store, first, 1)
    assert (await claim(store, "a")).term > first.term


@pytest.mark.parametrize("kind", ["postgres", "memory"])
async def test_a_claim_takes_only_wanted_shards_and_reports_on_each(kind, postgres):
    postgres.sql(_RESET)
    start_logs(postgres.dsn, len(KEYS), shards=3)
    store = postgres if kind == "postgres" else MemoryShards(3)

    async def claim_of(owner, wanted, reports=()):
        await store.claim(owner, owner, "all", "", ShardClaim(frozenset(wanted), dict(reports)))
        postgres.set_lease(3600, "owner <> ''")
        postgres.keep_coordinators()
        return await store.describe()

    await claim_of("a", [0, 2])
    await claim_of("b", [2])
    await claim_of("c", [])
    shards = await claim_of("a", [], {2: ShardReport("it hurts", 0.5, 100)})

    assert [
        (each.owner, each.problem, each.load, each.batches_per_s) for each in shards.shards
    ] == [
        ("a", "", 0, 0),
        ("", "", 0, 0),
        ("a", "it hurts", 0.5, 100),
    ]
    assert shards.candidates == {"a": set(), "b": {2}, "c": set()}
    await store.release(Lease(2, shards.shards[2].term))
    assert [each.address for each in (await store.describe()).shards] == ["a", "", "b"]


async def test_a_missing_shard_marks_the_database_unless_a_rebuild_has_left_it_out(postgres):
    rebuilt = start_of(1).sequence
    postgres.sql(f"UPDATE journal_shard SET head_sequence = {rebuilt + 1}")
    await postgres.require_round(1, 5)
    await postgres.require_round(1, rebuilt)

    with pytest.raises(UnavailableError, match="shard 1 ends at round 0") as raised:
        await postgres.require_round(1, rebuilt + 1)
    assert raised.value.reason is ErrorReason.DATABASE_OUTDATED


async def test_the_lowest_floor_and_every_shards_chunks_keep_an_epoch(postgres):
    postgres.sql(_RESET)
    start_logs(postgres.dsn, len(KEYS), shards=2)
    shards = (await postgres.claim("a", "a:1", shards=ShardClaim(frozenset({0, 1}), {}))).shards
    postgres.set_lease(3600)
    for info, floor in zip(shards, (9, 5), strict=True):
        lease, epoch = Lease(info.shard, info.term), info.shard + 1
        await postgres.append(lease, Head(), Round.after(Head(), info.term, 10, b""))
        chunks = [Chunk(key, 0, 1, epoch, epoch, b"x") for key in KEYS[:2]]
        await postgres.checkpoint(lease, saved(1, chunks=chunks, floor=floor))

    use = await postgres.epoch_use()
    assert (use.floor, use.used) == (5, {(1, 1), (2, 2)})
    assert (await postgres.epoch_use(1)).used == {(2, 2)}


async def test_the_checkpoints_of_many_shards_take_turns(postgres, monkeypatch):
    """So they leave the service's connections and time to claims and rounds."""
    postgres.sql(_RESET)
    start_logs(postgres.dsn, len(KEYS), shards=6)
    shards = (await postgres.claim("a", "a:1", shards=ShardClaim(frozenset(range(6)), {}))).shards
    postgres.set_lease(3600)
    leases = [Lease(info.shard, info.term) for info in shards]
    for lease in leases:
        await postgres.append(lease, Head(), Round.after(Head(), lease.term, 1, b""))
    write_alone, running, counts = Database.write, set(), []

    async def write_counted(database, work, **options):
        if "SqlJournalStore.checkpoint" in repr(work):
            running.add(work)
            counts.append(len(running))
            await asyncio.sleep(0.05)
        try:
            return await write_alone(database, work, **options)
        finally:
            running.discard(work)

    monkeypatch.setattr(Database, "write", write_counted)
    await asyncio.gather(*(postgres.checkpoint(lease, saved(1)) for lease in leases))

    assert len(counts) == len(leases)
    assert max(counts) <= 2
    assert {info.checkpoint_sequence for info in (await postgres.describe()).shards} == {1}


@pytest.mark.parametrize("load", [-1, float("nan"), float("inf")])
async def test_an_impossible_load_is_refused(postgres, load):
    with pytest.raises(InvalidRequestError, match="finite"):
        await postgres.claim("a", "a:1", shards=ShardClaim(frozenset(), {0: ShardReport("", load)}))


async def test_one_of_many_claims_wins(store):
    infos = await asyncio.gather(*(claim(store, owner) for owner in "abcde"))
    assert len({(each.owner, each.term) for each in infos}) == 1


async def test_a_release_names_the_standby_and_ends_only_its_own_term(store):
    first = await own(store)
    await claim(store, "b")
    store.keep_coordinators()

    for _ in range(2):
        await store.release(first)
        info = await shard_of(store)
        assert (info.owner, info.address) == ("", "b:1")

    await own(store, "b")
    await store.release(first)
    assert (await shard_of(store)).owner == "b"


async def test_a_round_is_written_once_and_only_onto_the_known_head(store):
    """DL-57: rule J1."""
    lease = await own(store)
    first, second = await write(store, lease, 1, 1)
    rival = Round.after(first.head, lease.term, 2, b"")

    await store.append(lease, first.head, second)
    await store.append(lease, second.head, None)
    for previous, added in ((first.head, rival), (Head(), first), (first.head, None)):
        with pytest.raises(NotLeaderError):
            await store.append(lease, previous, added)
    with pytest.raises(InvalidRequestError):
        await store.append(lease, second.head, rival)

    assert await rounds_of(store) == [first, second]
    assert await rounds_of(store, 1) == [second]


async def test_a_former_owner_changes_and_confirms_nothing(store):
    old = await own(store)
    [written] = await write(store, old, 1)
    store.set_lease(-1)
    await own(store, "b")
    before = await shard_of(store)

    for call in (
        lambda: write(store, old, 1),
        lambda: store.append(old, Head(), written),
        lambda: store.append(old, written.head, None),
        lambda: store.checkpoint(old, saved(1)),
    ):
        with pytest.raises(NotLeaderError):
            await call()

    assert await shard_of(store) == before


async def test_a_checkpoint_is_stored_once_and_drops_what_is_needless(store):
    """DL-63, DL-64: rule J6."""
    lease, (key, other, *_) = await own(store), KEYS
    rounds = await write(store, lease, 10, 20, 30, 30)
    gone = log_key(TOPIC_ID, 99)
    chunks = [Chunk(key, 0, 5, 10, 10, b"a"), Chunk(key, 5, 9, 10, 20, b"b")]
    logs = [StoredLog(key, Bounds(1, 0, 0, -1), 9, b"p"), StoredLog(gone, Bounds(), 1, b"")]
    first = saved(2, logs, [*chunks, Chunk(gone, 0, 1, 5, 5, b"c")], floor=10)

    for _ in range(2):
        await store.checkpoint(lease, first)
    assert await rounds_of(store) == rounds[1:]
    assert await store.logs(0, [key, gone]) == logs[:1]
    assert await store.chunks({other: 0, key: 4, gone: 0}) == chunks
    assert await store.chunks({key: 5}) == chunks[1:]
    assert (await store.epoch_use()).used == {(10, 10), (10, 20)}

    released = logs[0]._replace(bounds=Bounds(1, 2, 7, 1))
    await store.checkpoint(lease, saved(3, [released], floor=30))
    await store.checkpoint(lease, first)
    assert await rounds_of(store) == rounds[3:]
    assert await store.logs(0, [key]) == [released]
    use = await store.epoch_use()
    assert [use.is_free(each) for each in (5, 10, 20, 30, 31)] == [True, False, False, True, False]
    with pytest.raises(NotLeaderError):
        await store.checkpoint(lease, saved(5))


async def test_changed_producers_are_added_to_the_stored_ones_until_all_are_replaced(store):
    lease, (key, other, *_) = await own(store), KEYS
    await write(store, lease, 1, 1, 1, 1, 1)
    many, first, second = (snapshot_with(ids, 5) for ids in (range(100), [3], [200]))

    def log(producers, key=key):
        return StoredLog(key, Bounds(1), len(producers), producers)

    await store.checkpoint(lease, saved(1, [log(many)]))
    assert await store.brief_logs(0, [key]) == [log(many)._replace(producers=stub(len(many)))]
    for sequence, changed in ((2, first), (2, first), (3, b""), (4, second)):
        amended = [log(changed), log(changed, other), log(changed, log_key(TOPIC_ID, 99))]
        await store.checkpoint(lease, replace(saved(sequence), amended=amended))

    assert sorted(await store.logs(0, [key, other])) == [
        log(second)._replace(producers=join_snapshots([many, first, second])),
        log(second, other)._replace(producers=join_snapshots([first, second])),
    ]
    [short] = await store.brief_logs(0, [key])
    assert len(many) < stub_size(short.producers) <= len(many + first + second)
    assert not await store.quiet_logs(0, 3_600_000)
    await store.checkpoint(lease, saved(5, [log(first), log(b"", other)]))
    assert await store.logs(0, [key]) == await store.brief_logs(0, [key]) == [log(first)]
    await asyncio.sleep(0.002)
    assert await store.quiet_logs(0, 1) == [key]


async def test_changed_producers_continue_a_whole_snapshot(postgres):
    lease, key = await own(postgres), KEYS[0]
    await write(postgres, lease, 1, 1, 1, 1)

    async def add(sequence, producer):
        log = StoredLog(key, Bounds(), 1, snapshot_with([producer], 5))
        await postgres.checkpoint(lease, replace(saved(sequence), amended=[log]))

    def column():
        with psycopg.connect(postgres.dsn) as connection:
            query = (
                "SELECT producers, (SELECT count(*) FROM coordinated_producers) FROM "
                "coordinated_log WHERE partition = 0"
            )
            return connection.execute(query).fetchone()

    await add(1, 1)
    with pytest.raises(CorruptIndexError):
        decode_producers(column()[0])
    # Stored by 0.4.0: only whole snapshots.
    whole = snapshot_with([2], 5).hex()
    postgres.sql(
        f"UPDATE coordinated_log SET producers = decode('{whole}', 'hex') WHERE partition = 0"
    )
    await add(2, 3)
    assert (await postgres.logs(0, [key]))[0].producers == snapshot_with([2, 3], 5)

    await add(3, 4)
    postgres.sql(
        "DELETE FROM coordinated_log WHERE partition = 0; UPDATE coordinated_log SET partition = 0 WHERE partition = 1"
    )
    assert column() == (b"", 0)


async def test_a_thread_renews_a_lease_without_the_event_loop(postgres):
    renewal = ShardClaim(frozenset([0]), {})
    await asyncio.to_thread(postgres.claim_blocking, "a", "a:1", "", "", renewal)

    assert (await shard_of(postgres)).term


async def test_a_round_that_the_database_lacks_marks_it_as_outdated(store):
    """Rule J4."""
    await write(store, await own(store), 1)
    await store.require_round(0, 1)

    for call in (lambda: store.require_round(0, 2), lambda: store.require_round(0, 0)):
        with pytest.raises(UnavailableError) as raised:
            await call()
        assert raised.value.reason is ErrorReason.DATABASE_OUTDATED


async def test_the_head_proves_nothing_while_a_rebuild_holds_the_shard(postgres):
    postgres.sql("UPDATE journal_shard SET owner = 'rebuild-1'")
    postgres.set_lease(3600)

    await postgres.require_round(0, 7)

    assert (await claim(postgres)).owner == "rebuild-1"


async def test_what_exceeds_a_message_or_a_statement_is_split(postgres, monkeypatch):
    monkeypatch.setattr(sql_store, "_STATEMENT_BYTES", 500_000)
    lease = await own(postgres)
    rounds = await write(postgres, lease, 1, 1, 1, 1, body=bytes(1_500_000))
    logs = [StoredLog(KEYS[0], Bounds(), 1, bytes(range(251)) * 20_000)]
    logs += [StoredLog(key, Bounds(), 1, b"") for key in KEYS[1:]]
    chunks = [Chunk(key, 0, 1, 1, 1, bytes(300_000)) for key in KEYS]

    await postgres.checkpoint(lease, saved(4, logs, chunks))

    assert await rounds_of(postgres) == rounds
    assert sorted(await postgres.logs(0, KEYS)) == logs
    assert await postgres.chunks(dict.fromkeys(KEYS[::-1], 0)) == [chunks[3], chunks[2]]


async def test_malformed_requests_are_refused(postgres):
    lease = await own(postgres)
    added = Round.after(Head(), lease.term, 1, b"")
    chunk = Chunk(LogKey(b"short"), 0, 1, 1, 1, b"")

    for call in (
        lambda: postgres.claim("", "a:1"),
        lambda: postgres.claim("a\0", "a:1"),
        lambda: postgres.claim("a", "a" * 10_000),
        lambda: postgres.append(lease, Head(), added._replace(data=b"")),
        lambda: postgres.append(lease, Head(), added._replace(data=added.data[:-1])),
        lambda: postgres.append(lease, Head(), added._replace(data=added.data * 2)),
        lambda: postgres.logs(0, [chunk.key]),
        lambda: postgres.chunks({chunk.key: 0}),
        lambda: postgres.checkpoint(lease, replace(saved(0), chunks=[chunk])),
    ):
        with pytest.raises(InvalidRequestError):
            await call()

    assert await postgres.logs(0, [LogKey(b"\xff" * 20)]) == []
    assert await rounds_of(postgres) == []
