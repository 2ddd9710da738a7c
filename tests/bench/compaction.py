"""Time of one round of compaction at two log sizes: 100-byte values, each key written four times."""

import tempfile
import time
from pathlib import Path

from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.config import LogConfig
from aquifer_core.formats.records import Record, encode_batch
from fixtures.broker_logs import NOW_MS, LogWorkshop

_CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=8 << 20)


async def measure(records=100_000):
    small_s, large_s = await _round_s(records), await _round_s(10 * records)
    return {"records_per_s": 10 * records / large_s, "time_at_10x_size": large_s / small_s}


async def _round_s(count):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        workshop = LogWorkshop(Path(folder))
        log = await workshop.open(_CONFIG)
        for first in range(0, count, 100):
            records = [
                Record(
                    offset=n,
                    timestamp_ms=NOW_MS,
                    key=b"%d" % ((first + n) % (count // 4)),
                    value=bytes(100),
                )
                for n in range(100)
            ]
            await log.append(encode_batch(records), leader_epoch=0)
        await log.roll_active()
        await log.flush()
        size_bytes, started = log.size_bytes, time.perf_counter()
        await log.compact(CleanerSettings(dedupe_buffer_size=16 << 20))
        elapsed_s = time.perf_counter() - started
        assert log.size_bytes < size_bytes / 3
        await workshop.close()
        return elapsed_s
