"""Leases do not depend on the cluster's lock, on free connections, or on how long a change takes."""

import asyncio
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import psycopg
import pytest
from aquifer_broker.cluster import metadata_client
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.brokers import SqlBrokerStore
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.cluster.updates import membership
from aquifer_metadata.adapters.postgres.engine import transaction_slices
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.partitions.homes import Rehoming
from aquifer_rpc.channel import connect
from fixtures.broker.cluster_steps import STATELESS_FEATURES, broker_epochs, new_process, snapshot
from fixtures.metadata.metadata_service import metadata_settings, set_lease_ends
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

WAITING = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
IDLE_SINCE = (
    "SELECT state_change FROM pg_stat_activity WHERE backend_xid = (SELECT xmax FROM cluster)"
)


@asynccontextmanager
async def holding(dsn, *statements):
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        for statement in statements:
            await connection.execute(statement)
        yield


async def test_leases_are_renewed_while_the_cluster_is_locked_and_the_pool_is_full(metadata_dsn):
    """Afterwards, the requests that piled up are served."""
    settings = metadata_settings(metadata_dsn)
    patient = {"lock_timeout_ms": 120_000, "statement_timeout_ms": 120_000, "pool_wait_s": 120}
    settings = settings.model_copy(
        update={"database": settings.database.model_copy(update=patient)}
    )
    async with (
        running_server(settings) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
        await psycopg.AsyncConnection.connect(metadata_dsn, autocommit=True) as observer,
        asyncio.TaskGroup() as piled_up,
    ):
        metadata, journal = GrpcClusterMetadata(channel), GrpcJournalStore(channel)
        broker, claim = new_process(1), (2, str(KafkaUuid.random()), "lock")
        lease = await metadata.register_broker(broker)
        await metadata.claim_broker_id(*claim)

        async def is_pool_full():
            [(waiting,)] = await (await observer.execute(WAITING)).fetchall()
            return waiting >= settings.database.pool_size

        async with holding(metadata_dsn, "SELECT FROM cluster FOR UPDATE"):
            await observer.execute(
                "UPDATE broker_claim SET expires_at = now() + interval '5 minutes'"
            )
            for _ in range(2 * settings.database.pool_size):
                piled_up.create_task(metadata.report_replicas(1, lease.broker_epoch, []))
            await eventually(is_pool_full)

            assert await metadata.heartbeat(1, lease.broker_epoch) == lease.lease_ms
            assert await metadata.register_broker(broker) == lease
            assert await metadata.claim_broker_id(*claim) == lease.lease_ms
            assert (
                await journal.claim("coordinator", "127.0.0.1:1")
            ).cluster_id == lease.cluster_id


async def test_a_locked_broker_delays_no_other_heartbeat(metadata_dsn, metadata_channel):
    metadata = GrpcClusterMetadata(metadata_channel)
    for broker_id in (1, 2):
        await metadata.register_broker(new_process(broker_id))
    epochs = await broker_epochs(metadata)
    async with holding(metadata_dsn, "SELECT FROM broker WHERE broker_id = 1 FOR UPDATE"):
        blocked = [asyncio.create_task(metadata.heartbeat(1, epochs[1])) for _ in range(10)]
        assert await metadata.heartbeat(2, epochs[2]) > 0
    await asyncio.gather(*blocked, return_exceptions=True)


async def test_a_cluster_recovers_though_every_change_outlasts_its_deadline(
    metadata_channel, monkeypatch
):
    metadata, move_homes = GrpcClusterMetadata(metadata_channel), membership.move_homes
    await GrpcJournalStore(metadata_channel).claim("coordinator", "127.0.0.1:1")

    async def move_slowly(changes, **options):
        await asyncio.sleep(0.6)
        await move_homes(changes, **options)

    async def has_recovered():
        [topic] = (await snapshot(metadata)).topics
        homes = Counter(info.leader for info in topic.partitions)
        return homes == dict.fromkeys(range(10), 10)

    async with AsyncExitStack() as leases:
        for broker_id in range(10):
            broker = new_process(broker_id, features=STATELESS_FEATURES)
            lease = BrokerLease(
                metadata, broker, on_registered=lambda _: None, on_superseded=lambda: None
            )
            await leases.enter_async_context(lease)
        await metadata.create_topics([NewTopic(name="t", num_partitions=100)])
        lost = await broker_epochs(metadata)
        with monkeypatch.context() as overload:
            await asyncio.gather(*(metadata.unregister_broker(*lease) for lease in lost.items()))
            overload.setattr(membership, "move_homes", move_slowly)
            overload.setattr(metadata_client, "_LEADERSHIP_DEADLINE_S", 0.5)
            await eventually(has_recovered, timeout_s=120)
        assert (await broker_epochs(metadata)).items().isdisjoint(lost.items())


@pytest.fixture
async def store(metadata_database):
    await change_log.initialize_cluster(metadata_database)
    return SqlBrokerStore(metadata_database, ChangeSignal(metadata_database), lease_ms=600_000)


async def test_a_registration_that_outlasts_its_caller_is_completed_once(
    store, metadata_database, monkeypatch
):
    """Otherwise a cluster whose partitions take longer to move than the deadline could never get a broker."""
    is_moving, may_finish, moves = asyncio.Event(), asyncio.Event(), []

    async def move_slowly(changes, **_):
        is_moving.set()
        await may_finish.wait()
        moves.append(changes.version)

    monkeypatch.setattr(membership, "move_homes", move_slowly)
    broker = new_process(1)
    first = asyncio.create_task(store.register(broker))
    await is_moving.wait()
    first.cancel()
    await asyncio.wait([first])
    may_finish.set()

    [stored] = await eventually(lambda: metadata_database.read(load_brokers))
    assert (await store.register(broker)).broker_epoch == stored.broker_epoch
    assert len(moves) == 1


async def test_brokers_that_start_together_move_the_homes_together(store, monkeypatch):
    """A broker that is refused fails alone."""
    moves = []

    async def note_move(changes, *, registered, brokers_before):
        moves.append(registered)

    await store.register(new_process(0, log_dirs=("a",)))
    monkeypatch.setattr(membership, "move_homes", note_move)
    monkeypatch.setattr(store, "_unchanged_registration", lambda _: asyncio.sleep(0))
    starting = [new_process(0, log_dirs=("b",)), *map(new_process, range(1, 31))]
    refusal, *leases = await asyncio.gather(*map(store.register, starting), return_exceptions=True)

    assert isinstance(refusal, PreconditionError)
    assert len({lease.broker_epoch for lease in leases}) == 30
    assert sorted(broker_id for moved in moves for broker_id in moved) == list(range(1, 31))
    assert len(moves) <= 6


async def test_a_broker_that_the_database_cannot_store_fails_alone(store, monkeypatch):
    monkeypatch.setattr(store, "_unchanged_registration", lambda _: asyncio.sleep(0))
    starting = map(new_process, (2**31, 1, 2))
    failure, *leases = await asyncio.gather(*map(store.register, starting), return_exceptions=True)

    assert isinstance(failure, Exception)
    assert len({lease.broker_epoch for lease in leases}) == 2


async def test_a_transaction_is_not_idle_while_its_homes_are_balanced(
    metadata_channel, metadata_dsn, store, monkeypatch
):
    """PostgreSQL would end it, and a service that is short of CPU would never finish a registration."""
    metadata, balance, seen = GrpcClusterMetadata(metadata_channel), Rehoming.balance, set()
    await GrpcJournalStore(metadata_channel).claim("coordinator", "127.0.0.1:1")
    await metadata.register_broker(new_process(1, features=STATELESS_FEATURES))
    await metadata.create_topics([NewTopic(name="t", num_partitions=2)])

    def balance_slowly(rehoming, topics):
        with psycopg.connect(metadata_dsn, autocommit=True) as observer:
            for _ in range(3):
                seen.add(observer.execute(IDLE_SINCE).fetchone())
                time.sleep(0.02)
                yield
        yield from balance(rehoming, topics)

    monkeypatch.setattr(Rehoming, "balance", balance_slowly)
    monkeypatch.setattr(transaction_slices, "_MAX_IDLE_S", 0.01)
    await store.register(new_process(2, features=STATELESS_FEATURES))
    assert len(seen) == 3


async def test_a_heartbeat_that_has_arrived_counts_though_its_caller_left(store, metadata_dsn):
    lease = await store.register(new_process(1))
    await set_lease_ends(metadata_dsn, in_s=-1)
    heartbeat = asyncio.create_task(store.heartbeat(1, lease.broker_epoch))
    await asyncio.sleep(0)
    heartbeat.cancel()

    async def is_renewed():
        return (await store.check_leases()).shortest_s > 0

    await eventually(is_renewed)


async def test_a_lease_that_ends_during_a_pause_after_the_check_is_kept(store, metadata_dsn):
    await store.register(new_process(1))
    checked_s = (await store.check_leases()).checked_s
    await set_lease_ends(metadata_dsn, in_s=0)
    assert not await store.expire_leases(checked_s)
    assert await store.expire_leases((await store.check_leases()).checked_s) == [1]
