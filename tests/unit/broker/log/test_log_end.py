"""A leader's last appends are read from memory, and give the bytes of the file."""

import pytest
from aquifer_broker.log.append import recent
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.values import FetchIsolation
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from fixtures.broker.logs import client_batch

END, COMMITTED = FetchIsolation.LOG_END, FetchIsolation.HIGH_WATERMARK
ALL = 1 << 20


@pytest.fixture
async def logs(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as manager:
        ids = [TopicIdPartition(KafkaUuid.random(), "t", number) for number in range(2)]
        yield [await manager.open_log(each, replicated=True) for each in ids]


async def append(log, times=1, value=b"v"):
    for _ in range(times):
        await log.append(client_batch(2, value=value), leader_epoch=0)


async def test_whole_appends_up_to_the_bound_come_from_memory(logs):
    log = logs[0]
    await append(log, 4)
    log.set_high_watermark(4)
    for offset, isolation in ((0, END), (6, END), (0, COMMITTED), (2, COMMITTED)):
        expected = (await log.read(offset, ALL, isolation=isolation)).records
        assert log.read_now(offset, ALL, isolation) == expected
        assert log.read_now(offset, len(expected) - 1, isolation) is None
    assert [log.read_now(each, ALL, COMMITTED) for each in (1, 4, 6)] == [None] * 3


@pytest.mark.parametrize("event", ["truncation", "restart", "roll", "large append"])
async def test_what_may_differ_from_the_file_is_forgotten(logs, event):
    log = logs[0]
    await append(log, 2)
    if event == "truncation":
        await log.truncate_to(2)
    elif event == "restart":
        await log.truncate_fully_and_start_at(4)
    elif event == "roll":
        await log.roll_active()
    else:
        await append(log, value=bytes(100_000))
    end = log.log_end_offset
    await append(log, value=b"next")
    assert log.read_now(0, ALL, END) is None
    assert log.read_now(end, ALL, END) == (await log.read(end, ALL, isolation=END)).records


async def test_all_logs_share_one_bound(logs, monkeypatch):
    monkeypatch.setattr(recent, "_MEMORY_BYTES", 10_000)
    await append(logs[0])
    assert logs[0].read_now(0, ALL, END)
    await append(logs[1], 20, bytes(1000))
    assert logs[0].read_now(0, ALL, END) is None
    assert [bool(logs[1].read_now(each, ALL, END)) for each in (0, 30, 36)] == [False, False, True]
