"""Restoring 10,000 segments of one partition from the trash, with the store 40 ms away.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import time
from dataclasses import replace

import builders
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.trash.contents import read_trash
from aquifer_admin.trash.requests import restore_records
from aquifer_client import GrpcRemoteStorageManager
from aquifer_standalone.backends import Store
from bench.far.relay import FAR, NEAR
from bench.replication import _scaled as scaled
from bench.stores import _stack

_SEGMENTS = 10_000


async def measure():
    count, partition = scaled(_SEGMENTS), builders.topic_id_partition()
    metadata = {"AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "86400"}
    async with _stack(Store.EMBEDDED, metadata=metadata, fsync=False) as (stack, relay):
        storage = GrpcRemoteStorageManager()
        await storage.configure({"endpoints": stack.address("storage")})

        async def copy_and_delete(number):
            segment = builders.segment(partition=partition, size_bytes=1, start_offset=100 * number)
            whole = replace(segment.metadata, end_offset=100 * number + 99)
            await storage.copy_log_segment_data(whole, segment.data)
            await storage.delete_log_segment_data(whole)

        await in_parallel(map(copy_and_delete, range(count)))
        await storage.close()
        addresses = {name: (stack.address(name),) for name in ("storage", "metadata", "manager")}
        async with Session(ConnectionOptions(**addresses, timeout_s=60)) as session:
            relay.use(FAR)
            started_s = time.monotonic()
            await read_trash(session, partition.topic)
            listed_s = time.monotonic()
            done = await restore_records(session, partition.topic, None, new_name="back")
            ended_s = time.monotonic()
            relay.use(NEAR)
        assert [each.segments for each in done.restore.partitions] == [count], done.failures
        copied = [key for key in stack.object_sizes("back-") if not key.endswith(".manifest")]
    return {
        "list_s": listed_s - started_s,
        "restore_s": ended_s - listed_s,
        "data_objects_copied": len(copied),
    }
