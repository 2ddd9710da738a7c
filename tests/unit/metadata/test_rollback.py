"""`RollbackDetector` on a database in memory that can lose its newest commits."""

import asyncio
from types import SimpleNamespace

import pytest
from aquifer.metadata.v1.segment_watch_service_pb2 import WatchSegmentsResponse
from aquifer_core.cluster_metadata.database_position import DatabasePosition
from aquifer_core.cluster_metadata.identity import USED_STORE
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError, UnavailableError
from aquifer_metadata.domain.rollback import OUTDATED, History, RollbackDetector
from aquifer_metadata.servicer.database_guard import DatabaseGuard
from aquifer_rpc.server.guard import GuardedCall
from fixtures.broker.logs import ManualClock

REBUILD, LOST = "rebuild", "lost"


class Positions:
    """Implements `PositionStore`. Numbers count the commits, so a database that went back reaches them again."""

    def __init__(self, cluster="own"):
        self.cluster = cluster
        self.commits = []
        self.connections = 1
        self.mark = 0
        self.reads = 0
        self.outdated = self.is_refused = self.covers_cluster = self.loses_answer = False

    def lose_last_commit(self):
        self.commits.pop()
        if self.connections is not None:
            self.connections += 1

    def was_replaced_since(self, mark):
        return False

    def rebuild(self):
        self._commit(REBUILD)
        self.outdated = False

    async def history(self, writers):
        self.reads += 1
        newest = max(self.commits, default=None)
        numbers = {each.writer: each.number for each in sorted(self.commits)}
        return History(
            cluster=self.cluster,
            outdated=self.outdated,
            newest=newest,
            numbers={key: numbers[key] for key in numbers if key in (*writers, newest.writer)},
            rebuilt_through=numbers.get(REBUILD, 0),
            covers_cluster=self.covers_cluster,
            connections=self.connections,
            is_refused=self.is_refused,
        )

    async def advance(self, writer, after):
        if self.outdated or (after and not self._has(after)):
            return None
        position, self.covers_cluster = self._commit(writer), True
        if self.loses_answer:
            self.loses_answer = False
            raise UnavailableError("the connection was closed")
        return position

    async def mark_outdated(self, lost):
        if not self._has(lost):
            self._commit(LOST, lost.number)
            self.outdated = True

    def _has(self, seen):
        return any(
            each.writer in (seen.writer, REBUILD) and each.number >= seen.number
            for each in self.commits
        )

    def _commit(self, writer, number=None):
        number = number or max((each.number for each in self.commits), default=0) + 1
        self.commits.append(DatabasePosition(number=number, writer=writer, cluster=self.cluster))
        return self.commits[-1]


@pytest.fixture
def store():
    return Positions()


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
def detector(store, clock):
    return RollbackDetector(store, clock)


async def change_elsewhere(store):
    """The position that a caller of another replica sees."""
    replica = RollbackDetector(store, ManualClock())
    await replica.cover_change(replica.mark)
    return replica.position


async def refusal(call, reason=ErrorReason.DATABASE_OUTDATED):
    with pytest.raises(RemoteStorageUnavailableError) as raised:
        await call
    assert raised.value.reason is reason
    return raised.value.message


async def test_only_an_unknown_position_or_a_new_connection_costs_a_query(store, detector):
    await detector.cover_read()
    await detector.cover_change(detector.mark)
    await detector.admit(detector.position, "broker 1")
    assert store.reads == 1
    seen = await change_elsewhere(store)
    for _ in range(2):
        await detector.admit(seen, "broker 1")
    assert (store.reads, detector.position) == (2, seen)
    store.connections += 1
    await detector.cover_read()
    assert (store.reads, store.outdated) == (3, False)


@pytest.mark.parametrize("later_commits", [0, 1, 3])
async def test_a_caller_that_saw_a_lost_commit_stops_the_database_for_everyone(
    store, detector, later_commits
):
    seen = await change_elsewhere(store)
    store.lose_last_commit()
    await detector.cover_read()
    for _ in range(later_commits):
        await detector.cover_change(detector.mark)

    assert await refusal(detector.admit(seen, "broker 1")) == OUTDATED

    await refusal(detector.cover_read())
    await refusal(change_elsewhere(store))
    assert await detector.problem() == OUTDATED


@pytest.mark.parametrize("connections", [1, None], ids=["reconnected", "pooled"])
@pytest.mark.parametrize(
    "check",
    [
        RollbackDetector.cover_read,
        lambda detector: detector.cover_change(detector.mark),
        RollbackDetector.cover_cluster,
        RollbackDetector.verify,
    ],
    ids=["read", "change", "cluster", "verify"],
)
async def test_the_service_notices_the_loss_of_its_own_commit(store, detector, connections, check):
    store.connections = connections
    for _ in range(2):
        await detector.cover_change(detector.mark)
    await detector.cover_read()
    store.lose_last_commit()
    await refusal(check(detector))
    assert store.outdated


async def test_a_commit_without_an_answer_is_not_mistaken_for_a_later_one(store, detector):
    store.loses_answer = True
    with pytest.raises(UnavailableError):
        await detector.cover_change(detector.mark)
    [seen] = store.commits
    store.lose_last_commit()
    await detector.cover_change(detector.mark)
    assert detector.position.number == seen.number
    await refusal(detector.admit(seen, "broker 1"))


async def test_a_caller_of_another_cluster_is_refused_alone_and_reported_for_a_minute(
    store, detector, clock
):
    foreign = await change_elsewhere(Positions("other"))
    message, _ = await asyncio.gather(
        refusal(detector.admit(foreign, "broker 9")), detector.admit(None, "broker 1")
    )
    assert message.startswith("broker 9 has used the database of another cluster")
    assert (await detector.problem(), store.outdated) == (message, False)
    await clock.sleep(60)
    assert await detector.problem() == ""


async def test_the_database_of_another_cluster_is_not_marked(store, detector):
    await detector.cover_change(detector.mark)
    seen = detector.position
    store.lose_last_commit()
    store.cluster = "other"

    await refusal(detector.cover_change(detector.mark), ErrorReason.DATABASE_UNAVAILABLE)
    await detector.cover_change(detector.mark)

    assert "another cluster" in await refusal(detector.admit(seen, "broker 1"))
    assert (detector.position.cluster, store.outdated) == ("other", False)


async def test_a_rebuild_replaces_every_position_that_was_found_missing(store, detector):
    lost = [await change_elsewhere(store) for _ in range(4)]
    store.commits.clear()
    for each in lost:
        await refusal(detector.admit(each, "broker 1"))

    store.rebuild()

    for each in lost:
        await detector.admit(each, "broker 1")
    assert await detector.problem() == ""
    await detector.cover_change(detector.mark)
    store.lose_last_commit()
    await refusal(detector.cover_read())


async def test_a_rebuild_changes_the_identity(store, detector, clock):
    await detector.refresh()
    former, replica = detector.identity, RollbackDetector(store, clock)
    store.rebuild()
    await replica.refresh()
    for identity in ("", replica.identity):
        await detector.require_identity(identity)
    await refusal(detector.require_identity(former), ErrorReason.CLUSTER_MISMATCH)


async def test_a_watch_names_the_database_that_it_has_just_read(store, detector):
    async def responses():
        yield WatchSegmentsResponse()
        store.cluster, store.connections = "other", 2
        yield WatchSegmentsResponse()

    call = GuardedCall(name="WatchSegments", context=SimpleNamespace(invocation_metadata=tuple))
    guarded = DatabaseGuard(detector).stream(call, responses())
    assert [response.history async for response in guarded] == ["own-0", "other-0"]


async def test_a_change_without_a_request_gets_one_position(store, detector):
    for _ in range(2):
        await detector.cover_cluster()
    assert store.commits == [detector.position]


async def test_an_empty_database_beside_a_used_store_has_its_own_remedy(store, detector):
    store.outdated = store.is_refused = True
    assert await refusal(detector.cover_read()) == await detector.problem() == USED_STORE


async def test_a_change_shares_its_commit_only_while_the_writer_is_free(store, detector):
    may_end = asyncio.Event()

    async def slowly(writer, after):
        await may_end.wait()
        return await store.advance(writer, after)

    shared = asyncio.create_task(detector.try_covered_change(slowly))
    other = asyncio.create_task(detector.cover_change(detector.mark))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not await detector.try_covered_change(store.advance)
    assert store.commits == []
    may_end.set()
    assert await asyncio.gather(shared, other) == [True, None]
    assert [detector.position] == store.commits[1:]


async def test_a_shared_commit_with_a_lost_answer_retires_its_writer(store, detector):
    store.loses_answer = True
    with pytest.raises(UnavailableError):
        await detector.try_covered_change(store.advance)
    assert await detector.try_covered_change(store.advance)
    assert len({position.writer for position in store.commits}) == 2


async def test_no_commit_is_shared_behind_a_pooler(store, detector):
    store.connections = None
    assert not await detector.try_covered_change(store.advance)
    assert store.commits == []
