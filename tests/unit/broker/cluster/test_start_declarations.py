"""Log starts are declared before records are deleted, and later if the metadata service is down."""

import asyncio

from aquifer_broker.cluster.start_declarations import StartDeclarations
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_core.errors import UnavailableError
from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import TopicIdPartition
from fixtures.broker.logs import TOPIC_ID, client_batch
from fixtures.polling import eventually

WHERE = TopicIdPartition(TOPIC_ID, "t", 0)


async def test_retention_deletes_only_what_it_has_declared(tmp_path):
    declared = []

    async def add_segment():
        await log.append(client_batch(1), leader_epoch=0)
        await log.roll_active()

    async def declare(starts):
        declared.append((log.log_start_offset, *starts))
        if len(declared) == 1:
            await add_segment()

    async with LogManager([tmp_path], broker_id=1, cluster_id="c", declare_starts=declare) as logs:
        log = await logs.open_log(WHERE, LogConfig(retention_ms=-1))
        log.set_replicated(False)
        await add_segment()
        await add_segment()
        log.update_config(LogConfig(retention_ms=-1, retention_bytes=0))

        while await log.apply_local_retention():
            assert log.log_start_offset <= declared[-1][1][1]

    assert declared[0] == (0, Declaration(WHERE, 2, is_untiered=True))
    assert declared[-1] == (2, Declaration(WHERE, 3, is_untiered=True))


async def test_a_declaration_says_what_the_log_is_when_it_deletes(tmp_path):
    declared = []

    async def declare(starts):
        declared.extend(starts)

    async with LogManager([tmp_path], broker_id=1, cluster_id="c", declare_starts=declare) as logs:
        log = await logs.open_log(WHERE, LogConfig())
        await logs.declare_starts([(WHERE, 5)])
        log.update_config(LogConfig(remote_storage_enable=True))
        await logs.declare_starts([(WHERE, 7)])

    assert declared == [Declaration(WHERE, 5, is_untiered=True), Declaration(WHERE, 7)]


async def test_concurrent_declarations_share_a_call_and_wait_for_it():
    calls = []

    async def send(starts):
        await asyncio.sleep(0)
        calls.append(len(starts))

    declarations = StartDeclarations(send, wait_s=60)
    async with declarations.loop:
        partitions = [TopicIdPartition(TOPIC_ID, "t", number) for number in range(1500)]
        await asyncio.gather(*(declarations.declare([Declaration(each, 1)]) for each in partitions))

        assert calls == [1000, 500]


async def test_an_outage_delays_the_declaration_but_not_the_deletion():
    is_up, recorded = asyncio.Event(), []

    async def send(starts):
        if not is_up.is_set():
            raise UnavailableError("the metadata service is down")
        recorded.extend(starts)

    declarations = StartDeclarations(send, wait_s=600)
    async with declarations.loop:
        for offset in (5, 9, 7):
            await declarations.declare([Declaration(WHERE, offset)])
        is_up.set()

        assert await eventually(lambda: recorded) == [Declaration(WHERE, 9)]


async def test_a_declaration_outlives_a_restart_during_an_outage(tmp_path):
    sent = []

    async def fail(_):
        raise UnavailableError("the metadata service is down")

    async def send(starts):
        sent.extend(starts)

    before = StartDeclarations(fail, directory=tmp_path)
    async with before.loop:
        for offset, is_untiered in ((3, True), (5, True), (7, False)):
            await before.declare([Declaration(WHERE, offset, is_untiered)])
    [path] = tmp_path.iterdir()
    path.write_bytes(path.read_bytes() + b"\ntorn \xff")

    async with StartDeclarations(send, directory=tmp_path).loop:
        await eventually(lambda: not path.exists())
    assert sent == [Declaration(WHERE, 5, is_untiered=True), Declaration(WHERE, 7)]
