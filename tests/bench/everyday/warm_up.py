"""The warm-up of Apache Kafka, which lasts until its JIT compilers are nearly idle.

Three JVMs that share few cores with their load get faster for minutes, and for longer on a slower machine.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

import psutil
from bench.load import set_topic_config
from bench.replication import _scaled as scaled

BROKER_PROPERTIES = {"log.retention.check.interval.ms": "15000"}
_SMALL_LOG = {"retention.bytes": 2**25, "segment.bytes": 2**25, "file.delete.delay.ms": 0}
"""Without it, minutes of an unpaced load would fill the disk."""
_DEFAULT_LOG = {"retention.bytes": -1, "segment.bytes": 2**30, "file.delete.delay.ms": 60_000}
_PERIOD_S = 20
_MOST_PERIODS = 45
_IDLE_CORES = 0.1
"""Of all brokers' compilers together."""


async def warm_up_kafka(bootstrap, topic, pids):
    """Returns when the brokers, which are under load, have all but stopped compiling."""

    async def configure(config):
        texts = {name: str(value) for name, value in config.items()}
        await asyncio.to_thread(set_topic_config, bootstrap, topic, texts)

    await configure(_SMALL_LOG)
    for _ in range(scaled(_MOST_PERIODS)):
        before = sum(map(_compiling_s, pids))
        await asyncio.sleep(scaled(_PERIOD_S))
        if sum(map(_compiling_s, pids)) - before < _IDLE_CORES * scaled(_PERIOD_S):
            break
    else:
        if scaled(_MOST_PERIODS) >= _MOST_PERIODS:  # a shortened run does not expect to be warm
            raise RuntimeError("Apache Kafka did not stop compiling; run on a quiet machine")
    await configure(_DEFAULT_LOG)


def _compiling_s(pid):
    used = []
    for thread in psutil.Process(pid).threads():
        with suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in Path(f"/proc/{pid}/task/{thread.id}/comm").read_text():
                used.append(thread.user_time + thread.system_time)
    if not used:
        raise RuntimeError(f"process {pid} has no compiler thread; use Linux and a HotSpot JVM")
    return sum(used)
