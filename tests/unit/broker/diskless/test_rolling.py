"""Diskless segments roll by age within a budget, and idle logs cost the sweep nothing."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aquifer_broker.diskless.rolling import RollBudget
from aquifer_broker.diskless.upkeep import SegmentUpkeep
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.tail.log import Tail
from aquifer_core.cluster_metadata.wal import MAX_ROLL_DELAY_MS, WalFileId
from aquifer_core.formats.batches.record_batch import RecordBatch, patch_header
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Kind
from aquifer_core.journal.placeholder import encode_placeholder

MINUTE_S = 60
PERIOD_S = 10 * MINUTE_S
START_MS = 1_700_000_000_000
HEADER = RecordBatch(encode_batch([Record(offset=0, timestamp_ms=START_MS, value=b"v")])).header


class Broker:
    """Real tails and their upkeep, on a clock that the test moves."""

    def __init__(self, max_delay_ms=MAX_ROLL_DELAY_MS):
        self.seconds, self.rolls, self.is_cached = 0, [], True
        budget = RollBudget(
            PERIOD_S * 1000, self, max_delay_ms=max_delay_ms, retention_check_ms=300_000
        )
        self.upkeep = SegmentUpkeep(budget, self, self, self)

    def now_ms(self):
        return START_MS + self.seconds * 1000

    def monotonic_s(self):
        return self.seconds

    @property
    def wal_floor(self):
        return self.now_ms() - 90_000

    def has(self, *_):
        return self.is_cached

    def host(self, count, *, batches=1, is_led=True, mode="coordinator", **config):
        topic_id, logs = KafkaUuid.random(), []
        config = LogConfig(
            remote_storage_enable=True, diskless_enable=True, diskless_mode=mode, **config
        )
        for number in range(count):
            tip = TopicIdPartition(topic_id, "t", number)
            log = Tail(tip, config, self, lambda tip: self.rolls.append((self.seconds, tip)))
            log.restart_at(1, 1)  # A partition's first segment is due earlier.
            self.upkeep.logs.add(
                SimpleNamespace(topic_id_partition=tip, log=log, is_assigned_leader=is_led)
            )
            self.write(log, batches)
            logs.append(log)
        return logs

    def write(self, log, batches=1, epoch=None):
        file = WalFileId(epoch or self.now_ms(), 1, 1, 0)
        entry = bytearray(encode_placeholder(HEADER, file, 0))
        for _ in range(batches):
            patch_header(entry, 0, log.log_end_offset, 0)
            log.extend(bytes([Kind.BATCH]) + entry)

    async def run(self, seconds, step_s=10):
        for _ in range(seconds // step_s):
            self.seconds += step_s
            await self.upkeep.run()

    def rolled(self, logs):
        """The second of each roll of these logs."""
        tips = {log.topic_id_partition for log in logs}
        return [seconds for seconds, tip in self.rolls if tip in tips]


async def test_a_few_slow_partitions_roll_when_they_are_due():
    broker = Broker()
    logs = broker.host(32)
    await broker.run(PERIOD_S + 10)
    assert broker.rolled(logs) == [PERIOD_S] * 32


async def test_many_slow_partitions_share_thirty_rolls_a_period_oldest_first():
    broker, logs = Broker(), []
    for _ in range(10):
        logs[:0] = broker.host(10)
        await broker.run(10)
    await broker.run(2 * PERIOD_S - 120)
    assert len(broker.rolls) == 32, "thirty turns begin eight groups"
    assert len(broker.rolled(logs[-40:])) == 32
    assert len(broker.rolled(logs[-30:])) == 30
    described = logs[0].usage.active_segment(PERIOD_S * 1000)
    assert described.idle_roll_at_ms > START_MS + MAX_ROLL_DELAY_MS * 2 / 3


async def test_busy_partitions_take_turns_of_their_own():
    broker = Broker()
    slow, busy = broker.host(60), broker.host(60, batches=128)
    await broker.run(PERIOD_S - 10)
    await broker.run(15, step_s=1)
    assert set(Counter(broker.rolled(busy)).values()) == {4}
    assert (len(broker.rolled(busy)), len(broker.rolled(slow))) == (8, 4)


async def test_a_roll_takes_along_those_that_are_almost_due():
    broker, logs = Broker(), []
    for count in (1, 2, 0, 0, 0, 0, 0, 40):
        logs += broker.host(count, mode="leader")
        await broker.run(10)
    await broker.run(PERIOD_S - 80)
    assert broker.rolled(logs) == broker.rolled(logs[:3]) == [PERIOD_S] * 3


async def test_slow_leader_based_partitions_do_not_depend_on_disks_for_hours():
    broker = Broker()
    logs = broker.host(100, mode="leader")
    await broker.run(PERIOD_S + 100)
    assert len(broker.rolled(logs)) == 100


async def test_the_delay_is_bounded_and_its_ends_are_spread():
    broker = Broker(max_delay_ms=PERIOD_S * 1000)
    logs = broker.host(300)
    await broker.run(2 * PERIOD_S)
    assert len(broker.rolls) == 300
    assert max(Counter(broker.rolled(logs)).values()) <= 32


async def test_a_new_home_does_not_begin_the_wait_again():
    broker = Broker()
    broker.host(40)
    (moved,) = broker.host(1, batches=0)
    broker.write(moved, epoch=broker.wal_floor - PERIOD_S * 1000 - MAX_ROLL_DELAY_MS)
    await broker.run(1, step_s=1)
    assert broker.rolled([moved]) == [1]


@pytest.mark.parametrize(
    ("options", "latest_s"),
    [
        ({"segment_ms": 30_000}, 30),
        ({"segment_ms": 700_000}, 700),
        ({"retention_ms": 1_000_000}, 700),
        ({"remote_log_retention_minutes": 10}, 660),
        ({"local_retention_ms": 700_000}, 700),
        ({"retention_bytes": 100}, 600),
        ({"cleanup_policy": frozenset({"compact"}), "max_compaction_lag_ms": 3_600_000}, 600),
        ({"batches": 2048}, 600),
    ],
)
async def test_a_roll_that_is_needed_does_not_wait_for_a_turn(options, latest_s):
    broker = Broker()
    broker.host(50)
    await broker.run(10)
    needed = broker.host(2, **options)
    await broker.run(latest_s)
    assert len(broker.rolled(needed)) == 2


@pytest.mark.parametrize(
    ("change", "latest_s"), [({"retention_ms": 1000}, 310), ({"segment_ms": 1000}, 10)]
)
async def test_a_changed_setting_ends_the_wait(change, latest_s):
    broker = Broker()
    logs = broker.host(200)
    await broker.run(PERIOD_S, step_s=100)
    for log in logs:
        log.update_config(replace(log.config, **change))
    await broker.run(latest_s, step_s=max(1, latest_s // 31))
    await broker.run(1, step_s=1)
    assert len(broker.rolls) == 200
    assert len(set(broker.rolled(logs))) > 4


async def test_deleted_records_and_the_leaders_copy_call_for_a_roll():
    broker = Broker()
    led, followed = broker.host(50, batches=2), broker.host(50, batches=2, is_led=False)
    led[-1].move_log_start(2, "DeleteRecords")
    followed[-1].diskless.release(2)
    await broker.run(PERIOD_S)
    assert broker.rolled(led[-1:]) == broker.rolled(followed) == [PERIOD_S]


async def test_only_logs_with_untiered_records_are_swept(monkeypatch):
    broker = Broker()
    empty, tiered = broker.host(500, batches=0), broker.host(200)
    for log in tiered:
        log.diskless.release(await log.roll_active())
        log.update_highest_offset_in_remote_storage(log.log_end_offset - 1)
    await broker.run(200, step_s=100)
    visits, trim = [], broker.upkeep._trim
    monkeypatch.setattr(
        broker.upkeep,
        "_trim",
        lambda log, *rest, **named: trim(visits.append(log) or log, *rest, **named),
    )
    broker.write(empty[7])
    assert await broker.upkeep.run() == START_MS
    assert empty[7] in visits
    assert len(visits) == 1 + 32
    broker.is_cached = False
    await broker.run(70)
    assert not any(log.diskless.segments for log in tiered)
    assert len(broker.upkeep.logs) == 1
