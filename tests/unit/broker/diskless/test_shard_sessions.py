"""A shard whose owner is down or slow delays only its own partitions."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from aquifer_broker.diskless.committer import ProduceOptions
from aquifer_broker.diskless.coordinated.shards import ShardSessions
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.writer import ENTRY_BYTES, WalWriter, WriteRequest
from aquifer_broker.hosting.demand import Demand
from aquifer_broker.hosting.tail_readers import TailReaders
from aquifer_broker.log.waiters import LogWaiters
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.commits import Code, Result
from aquifer_core.journal.placeholder import encoded_coordinates
from fixtures.coordinator.commits import FIRST_EPOCH, TOPIC_ID, producer_batch
from fixtures.virtual_loop import run_virtually
from kio.schema.errors import ErrorCode

HEALTHY, TROUBLED = 0, 1
TOPIC = TopicInfo(
    topic_id=TOPIC_ID,
    name="t",
    partitions=tuple(
        PartitionInfo(partition=shard, replicas=(1,), isr=(1,), leader=1, shard=shard)
        for shard in (HEALTHY, TROUBLED)
    ),
)
BUFFER_BATCHES = 100
SETTINGS = DisklessSettings(
    file_bytes=1 << 20,
    puts_per_s=4,
    buffer_bytes=BUFFER_BATCHES * ENTRY_BYTES,
    cache_bytes=0,
    segment_ms=60_000,
    storage_endpoints=(),
)
TROUBLES = {
    "down": {"is_down": True},
    "frozen": {"is_down": True, "delay_s": 5},
    "slow": {"delay_s": 3},
    "loading": {"code": Code.EARLY},
}


class Owner:
    """The client of a shard. `committed` has the batches that the owner may have ordered."""

    def __init__(self):
        self.is_down, self.delay_s, self.code = False, 0.01, 0
        self.committed = set()

    async def commit(self, commits, _):
        if not self.code:
            self.committed.update(encoded_coordinates(commit.placeholder) for commit in commits)
        await self._respond()
        return [Result(self.code, 0)] * len(commits)

    async def sync(self, keys, **_):
        await self._respond()
        return [0] * len(keys)

    async def follow(self, *_, max_wait_s, **__):
        await self._respond()
        await asyncio.sleep(max_wait_s)
        return []

    async def _respond(self):
        await asyncio.sleep(self.delay_s)
        if self.is_down:
            raise UnavailableError("the batch coordinator is unavailable")


class Broker:
    """A real WAL writer with its sessions to two shards."""

    def __init__(self, tasks):
        view = SimpleNamespace(
            topic_by_id=lambda _: TOPIC,
            hosted_topic=lambda _: TOPIC,
            wal_epoch=FIRST_EPOCH,
            broker_epoch=1,
        )
        self.owners, self.files = [Owner(), Owner()], []
        self.sessions = ShardSessions(
            SimpleNamespace(of=self.owners.__getitem__),
            view=view,
            partitions=SimpleNamespace(
                add_listener=lambda _: None, readers=TailReaders(), demand=Demand(view, None, None)
            ),
            tails=None,
            bootstrap=None,
            tasks=tasks,
            downloads=None,
            max_stalled_batches=BUFFER_BATCHES // 2,
        )
        self.writer = WalWriter(
            SETTINGS,
            node_id=1,
            view=view,
            clock=SimpleNamespace(now_ms=lambda: 0),
            store=SimpleNamespace(put=lambda *_: asyncio.sleep(0.05)),
            committer=self.sessions,
            tasks=tasks,
            on_stored=lambda _, sections: self.files.append(sections),
        )

    async def produce(self, shard):
        """Returns the error code of a batch from a new connection, and the seconds until then."""
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        request = WriteRequest(
            connection=object(), options=ProduceOptions(True, 9), deadline_s=started_s + 30
        )
        write = await self.writer.add(TOPIC.id_of(shard), producer_batch(), request)
        await request.seal()
        return write.result.error, now_s() - started_s


@asynccontextmanager
async def running_broker():
    tasks = TaskOwner()
    try:
        broker = Broker(tasks)
        await asyncio.gather(broker.produce(HEALTHY), broker.produce(TROUBLED))
        yield broker
    finally:
        await tasks.close()


def test_one_file_has_the_batches_of_all_shards():
    async def scenario():
        async with running_broker() as broker:
            [sections] = broker.files
            assert [section.topic_id_partition.partition for section in sections] == [
                HEALTHY,
                TROUBLED,
            ]
            assert [len(owner.committed) for owner in broker.owners] == [1, 1]

    run_virtually(scenario())


@pytest.mark.parametrize("trouble", TROUBLES)
def test_a_shard_that_could_fill_the_buffer_in_a_second_leaves_room_for_the_other(trouble):
    async def scenario():
        async with running_broker() as broker:
            owner, sent = broker.owners[TROUBLED], {HEALTHY: [], TROUBLED: []}
            vars(owner).update(TROUBLES[trouble])
            owner.committed.clear()
            for _ in range(400):
                for shard in (HEALTHY, *[TROUBLED] * 10):
                    sent[shard].append(asyncio.create_task(broker.produce(shard)))
                await asyncio.sleep(0.1)
            vars(owner).update(is_down=False, delay_s=0.01, code=0)
            healthy, troubled = [await asyncio.gather(*tasks) for tasks in sent.values()]

            assert {error for error, _ in healthy} == {ErrorCode.none}
            assert max(seconds for _, seconds in healthy) < 1.5
            # No batch that may be in the log was reported as refused.
            assert len(owner.committed) <= sum(
                error is not ErrorCode.kafka_storage_error for error, _ in troubled
            )
            await asyncio.sleep(5)
            assert (await broker.produce(TROUBLED))[0] is ErrorCode.none
            assert broker.writer.buffer.used == 0

    run_virtually(scenario())


def test_a_batch_stays_in_doubt_when_its_resend_is_deferred():
    """The request that got no response may still arrive, and commit the batch."""

    async def scenario():
        async with running_broker() as broker:
            owner = broker.owners[TROUBLED]
            owner.is_down = True
            produced = asyncio.create_task(broker.produce(TROUBLED))
            await asyncio.sleep(1)
            vars(owner).update(is_down=False, code=Code.EARLY)
            await asyncio.sleep(0.5)
            # The outage is noticed with another batch, while the first waits for its next resend.
            owner.commit = partial(_fail_without, owner.commit, set(owner.committed))
            others = []
            while not broker.sessions.of(TROUBLED).committer.is_failing:
                others.append(asyncio.create_task(broker.produce(TROUBLED)))
                await asyncio.sleep(0.3)
                assert not produced.done()

            assert (await produced)[0] is ErrorCode.request_timed_out
            await asyncio.gather(*others)

    run_virtually(scenario())


async def _fail_without(commit, known, commits, ids):
    if known.isdisjoint(encoded_coordinates(each.placeholder) for each in commits):
        raise UnavailableError("the batch coordinator is unavailable")
    return await commit(commits, ids)


def test_a_healthy_shard_may_use_the_whole_buffer():
    async def scenario():
        async with running_broker() as broker:
            burst = [broker.produce(HEALTHY) for _ in range(20 * BUFFER_BATCHES)]
            assert {error for error, _ in await asyncio.gather(*burst)} == {ErrorCode.none}

    run_virtually(scenario())


def test_uploads_and_retention_stop_waiting_for_a_frozen_owner_until_it_is_back():
    async def scenario():
        async with running_broker() as broker:
            now_s, owner = asyncio.get_running_loop().time, broker.owners[TROUBLED]
            tail = _follow_empty_tail(broker.sessions.of(TROUBLED).logs)

            async def waits_s():
                found = []
                for step in (tail.journal.await_mirror, partial(tail.journal.raise_start, 1)):
                    started_s = now_s()
                    with pytest.raises(UnavailableError):
                        await step()
                    found.append(round(now_s() - started_s))
                return found

            vars(owner).update(TROUBLES["frozen"])
            broker.sessions.may_start.set()
            assert await waits_s() == [5, 5]
            await asyncio.sleep(10)
            assert await waits_s() == [0, 0]

            # It responds again, although without the updates.
            vars(owner).update(is_down=False, delay_s=0.01)
            await asyncio.sleep(10)
            assert await waits_s() == [5, 5]

    run_virtually(scenario())


def _follow_empty_tail(logs):
    name = TOPIC.id_of(TROUBLED)
    tail = SimpleNamespace(
        topic_id_partition=name,
        waiters=LogWaiters(),
        last_entry=b"",
        log_start_offset=0,
        log_end_offset=0,
    )
    logs.add(
        SimpleNamespace(
            log=tail,
            topic_id_partition=name,
            info=TOPIC.partition(TROUBLED),
            is_assigned=True,
            is_assigned_leader=False,
            is_ready=False,
            was_read=False,
        )
    )
    return tail


def test_a_request_for_two_writers_times_out_in_both():
    """Leader-based and coordinated topics have a writer each."""

    async def scenario():
        async with running_broker() as first, running_broker() as second:
            deadline_s = asyncio.get_running_loop().time() + 1
            request = WriteRequest(
                connection=object(), options=ProduceOptions(True, 9), deadline_s=deadline_s
            )
            writes = []
            for broker in (first, second):
                broker.owners[TROUBLED].delay_s = 3
                partition = TOPIC.id_of(TROUBLED)
                writes.append(await broker.writer.add(partition, producer_batch(), request))
            await asyncio.wait_for(shielded(request.seal()), 1.1)
            assert [write.result.error for write in writes] == [ErrorCode.request_timed_out] * 2
            assert (first.writer.is_empty, second.writer.is_empty) == (True, True)

    run_virtually(scenario())
