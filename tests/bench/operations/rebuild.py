"""`aquifer metadata rebuild --apply` of an empty database, with the store 40 ms away, at two sizes.

AQUIFER_BENCH_SEGMENTS is the larger size (20,000), and the smaller is a quarter of it. A partition
has 40 segments. The store and the relay share the cores with what is measured, so the CPU time of
each process is reported too.
"""

import asyncio
import json
import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import builders
import psutil
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.ids import TopicIdPartition
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.store import S3ObjectStore
from bench.far.relay import FAR, Relay
from bench.stores import _configure
from fixtures.storage.many_segments import fill_store

_SEGMENTS_EACH = 40
_PROCESSES = ("storage", "metadata", "postgres", "s3")


async def measure():
    segments = int(os.environ.get("AQUIFER_BENCH_SEGMENTS", "20000"))
    for name, count in (("small", segments // 4), ("large", segments)):
        figures = await _rebuild(max(1, count // _SEGMENTS_EACH))
        yield {f"{name}_{key}": value for key, value in figures.items()}


async def _rebuild(partitions):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        stack = Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=0, fsync=False)
        )
        relay, storage = Relay(), stack.supervisor.child("storage")
        variables = storage.spec.env
        endpoint = variables["AQUIFER_STORAGE_S3__ENDPOINT"]
        _configure(storage, {"AQUIFER_STORAGE_S3__ENDPOINT": relay.address})
        with relay.forwarding_to(int(endpoint.rpartition(":")[2])):
            async with stack:
                await _fill(stack, variables, partitions)
                relay.use(FAR)
                return await _timed(stack, partitions * _SEGMENTS_EACH)


async def _fill(stack, variables, partitions):
    names = ("endpoint", "bucket", "access_key", "secret_key")
    options = S3Options(
        **{name: variables[f"AQUIFER_STORAGE_S3__{name.upper()}"] for name in names}
    )
    storage, topic_id = GrpcRemoteStorageManager(), builders.topic_id_partition().topic_id
    await storage.configure({"endpoints": stack.address("storage")})
    objects, prefix = S3ObjectStore(options), variables.get("AQUIFER_STORAGE_KEY_PREFIX", "")
    filled = [TopicIdPartition(topic_id, "t", number) for number in range(partitions)]
    try:
        await fill_store(storage, objects, prefix, filled, _SEGMENTS_EACH)
    finally:
        await objects.close()
        await storage.close()


async def _timed(stack, segments):
    addresses = [f"--{role}={stack.address(role)}" for role in ("metadata", "storage")]
    before, started_s = _cpu_s(stack), time.monotonic()
    command = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "aquifer_admin", "metadata", "rebuild", "--apply", "--json"),
        *addresses,
        stdout=asyncio.subprocess.PIPE,
    )
    output = asyncio.create_task(command.communicate())
    watched, peak_bytes, used_s = psutil.Process(command.pid), 0, {"command": 0}
    while not output.done():
        with suppress(psutil.NoSuchProcess):
            peak_bytes = max(peak_bytes, watched.memory_info().rss)
            used_s["command"] = sum(watched.cpu_times()[:2])
        await asyncio.wait([output], timeout=0.05)
    elapsed_s, report = time.monotonic() - started_s, json.loads(output.result()[0])
    assert (report["ok"], report["add"]) == (True, segments), report["findings"][:3]
    used_s |= {name: now_s - before[name] for name, now_s in _cpu_s(stack).items()}
    return {
        "segments": segments,
        "segments_per_s": segments / elapsed_s,
        "command_peak_mb": peak_bytes / 1e6,
        **{f"{name}_cpu_ms_per_segment": 1000 * cpu / segments for name, cpu in used_s.items()},
    }


def _cpu_s(stack):
    used_s = dict.fromkeys(_PROCESSES, 0)
    for name in _PROCESSES:
        parent = psutil.Process(stack.supervisor.child(name).pid)
        for process in (parent, *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                used_s[name] += sum(process.cpu_times()[:4])
    return used_s
