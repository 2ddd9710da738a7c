"""How long the audit and `aquifer status` take with the console's 10,000 partitions and a million segments.

The segments are rows without objects: 100 per partition, in four leader epochs. The logs are empty.
"""

import asyncio
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

import psycopg
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.adapters.audit_survey import Surveyor
from aquifer_manager.domain.audit import Audits
from aquifer_rpc.channel import connect
from aquifer_standalone.stack import Stack, StackSettings
from bench.operations.console import PARTITIONS, fill
from fixtures.polling import eventually

_ROUNDS = 7
_SEGMENTS = """
WITH added AS (
  INSERT INTO remote_log_segment (
    segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, leader_epochs, leader_epoch_offsets,
    txn_index_empty, version, created_at_ms, updated_at_ms)
  SELECT gen_random_uuid(), topic_id, partition, n * 1000, n * 1000 + 999, 1, %(now_ms)s,
    %(now_ms)s, 1000, 1, ARRAY[n / 25], ARRAY[n * 1000], true, 1, %(now_ms)s, %(now_ms)s
  FROM generate_series(0, 99) n, topic_partition
  ORDER BY n
  RETURNING *)
INSERT INTO remote_log_segment_epoch (
  topic_id, partition, leader_epoch, segment_id, start_offset, end_offset, txn_index_empty,
  referenced, finished_version)
SELECT topic_id, partition, leader_epochs[1], segment_id, start_offset, end_offset, true, true, 1
FROM added
"""


async def measure():
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, fsync=False)
        ) as stack:
            await asyncio.to_thread(fill, stack.bootstrap)
            await eventually(lambda: _status(stack), timeout_s=600, interval_s=5)
            async with await psycopg.AsyncConnection.connect(
                stack.postgres.dsn, autocommit=True
            ) as database:
                await eventually(lambda: _are_announced(database), timeout_s=600, interval_s=2)
                added = await database.execute(_SEGMENTS, {"now_ms": int(time.time() * 1000)})
                await database.execute("VACUUM ANALYZE")
            async with connect(stack.address("metadata")) as channel:
                surveyor = Surveyor(channel, GrpcRemoteLogMetadataManager(), connect)
                evidence = (await surveyor.survey("")).evidence.values()
                assert (
                    sum(len(held) for each in evidence for _, held in each.segments)
                    == 1000 * added.rowcount
                )
                audit = await _timed("audit", Audits(surveyor.survey, list, SystemClock()).run)
            return (
                {"segments": added.rowcount}
                | audit
                | await _timed("status", lambda: _status(stack))
            )


async def _are_announced(database):
    return await (
        await database.execute("SELECT count(*) FROM remote_log_partition")
    ).fetchone() == (PARTITIONS,)


async def _status(stack):
    """As a whole process."""
    addresses = [f"--{role}={stack.address(role)}" for role in ("metadata", "manager", "storage")]
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "aquifer_admin",
        "status",
        "--json",
        *addresses,
        stdout=asyncio.subprocess.PIPE,
    )
    status = json.loads((await process.communicate())[0])
    assert status["ok"], status["findings"][:3]
    assert status["audit"]["partitions"] == status["partitions"]["managed_partitions"] == PARTITIONS
    return True


async def _timed(name, call):
    """The rounds span more than one interval of the manager's own audit."""
    times_ms = []
    for _ in range(_ROUNDS):
        started_s = time.monotonic()
        await call()
        times_ms.append(1000 * (time.monotonic() - started_s))
        await asyncio.sleep(3)
    return {f"{name}_p50_ms": statistics.median(times_ms), f"{name}_max_ms": max(times_ms)}
