"""One round of compaction at two log sizes: 100-byte values, each key written four times.

The keys of the larger log almost fill the offset map. AQUIFER_BENCH_SCALE below 1 shrinks the logs.
"""

import asyncio
import os
import statistics
import tempfile
import time
from pathlib import Path

import psutil
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.config import LogConfig
from aquifer_core.formats.batches.records import Record, encode_batch
from fixtures.broker.logs import NOW_MS, LogWorkshop

_CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=8 << 20)
_SETTINGS = CleanerSettings(dedupe_buffer_size=8 << 20)
_RECORDS = round(100_000 * float(os.environ.get("AQUIFER_BENCH_SCALE", "1")))
_SAMPLE_S = 0.02


async def measure():
    # The larger log comes first, so that it cannot reuse memory that another round has freed.
    large_s, growth_bytes, delays_s = await _round(10 * _RECORDS)
    small_s = statistics.median([(await _round(_RECORDS))[0] for _ in range(3)])
    return {
        "records_per_s": 10 * _RECORDS / large_s,
        "time_at_10x_size": large_s / small_s,
        "memory_over_dedupe_buffer": growth_bytes / _SETTINGS.dedupe_buffer_size,
        "loop_delay_ms_p99": statistics.quantiles(delays_s, n=100, method="inclusive")[98] * 1000,
    }


async def _compact(log):
    """Returns the duration, the peak growth of resident memory, and the delays of a timer."""
    process, started = psutil.Process(), time.perf_counter()
    resident, delays_s = [process.memory_info().rss], []
    task = asyncio.create_task(log.compact(_SETTINGS))
    while not task.done():
        due = time.perf_counter() + _SAMPLE_S
        await asyncio.wait([task], timeout=_SAMPLE_S)
        delays_s.append(time.perf_counter() - due)
        resident.append(process.memory_info().rss)
    assert task.result()
    return time.perf_counter() - started, max(resident) - resident[0], delays_s


async def _round(count):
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
        size_bytes = log.size_bytes
        figures = await _compact(log)
        assert log.size_bytes < size_bytes / 3
        await workshop.close()
        return figures
