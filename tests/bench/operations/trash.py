"""The commands that list, restore and erase 10,000 segments of one partition in the trash, with the store 40 ms away.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import json
import subprocess
import sys
import time
from dataclasses import replace

import builders
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_standalone.backends import Store
from bench.far.relay import FAR, NEAR
from bench.replication import _scaled as scaled
from bench.stores import _stack

_SEGMENTS = 10_000


async def measure():
    count = scaled(_SEGMENTS)
    metadata = {"AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "86400"}
    async with _stack(Store.EMBEDDED, metadata=metadata, fsync=False) as (stack, relay):
        for topic in ("restored", "erased"):
            await _fill(stack, TopicIdPartition(KafkaUuid.random(), topic, 0), count)
        relay.use(FAR)
        list_s, _ = await _timed(stack, "list", "restored")
        restore_s, restored = await _timed(stack, "restore", "restored", "--as", "back")
        erase_s, erased = await _timed(stack, "empty", "erased", "--yes")
        relay.use(NEAR)
        assert [each["segments"] for each in (*restored["partitions"], erased)] == [count, count]
        copied = [key for key in stack.object_sizes("back-") if not key.endswith(".manifest")]
    times = {"list_s": list_s, "restore_s": restore_s, "erase_s": erase_s}
    return times | {"data_objects_copied": len(copied)}


async def _fill(stack, partition, count):
    storage = GrpcRemoteStorageManager()
    await storage.configure({"endpoints": stack.address("storage")})

    async def copy_and_delete(number):
        segment = builders.segment(partition=partition, size_bytes=1, start_offset=100 * number)
        whole = replace(segment.metadata, end_offset=100 * number + 99)
        await storage.copy_log_segment_data(whole, segment.data)
        await storage.delete_log_segment_data(whole)

    await in_parallel(map(copy_and_delete, range(count)))
    await storage.close()


async def _timed(stack, *arguments):
    addresses = [f"--{role}={stack.address(role)}" for role in ("metadata", "storage", "manager")]
    command = [sys.executable, "-m", "aquifer_admin", "trash", *arguments, "--json", *addresses]
    started_s = time.monotonic()
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, check=False)
    assert not done.returncode, done
    return time.monotonic() - started_s, json.loads(done.stdout)
