"""How the topic-based metadata manager scales from 10,000 to 100,000 segments.

Each round is a new process on the same cache. It starts, waits until all partitions are ready, and
looks up random offsets.
"""

import asyncio
import json
import random
import re
import statistics
import sys
import tempfile
import time
from pathlib import Path

import builders
from aquifer.metadata.v1.metadata_topic_record_pb2 import COMMAND_KIND_RESTORE, MetadataCommand
from aquifer_client import TopicBasedRemoteLogMetadataManager
from aquifer_client.topic_metadata.command_log import CommandLog
from aquifer_client.topic_metadata.config import CACHE_FILE, TopicManagerConfig
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc import convert
from aquifer_rpc.channel import connect
from contract.remote_log_metadata.steps import FINISHED

PARTITIONS = [
    TopicIdPartition(KafkaUuid(b"benchmark topic!"), "bench", each) for each in range(100)
]
LOOKUPS = 500


async def measure(sizes=(10_000, 100_000), rounds=3):
    from aquifer_standalone.stack import Stack, StackSettings  # noqa: PLC0415  # not in the measured process

    figures, loaded = {}, 0
    with tempfile.TemporaryDirectory() as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, metadata_topic=True)
        ) as stack:
            properties = {
                "endpoints": stack.address("metadata"),
                "log.dir": folder,
                "consume.wait.ms": "120000",
            }
            for size in sizes:
                per_partition = size // len(PARTITIONS)
                await _load(properties, range(loaded, per_partition))
                loaded = per_partition
                results = [await _run_round(properties, loaded) for _ in range(rounds)]
                found = {
                    key: statistics.median(each[key] for each in results) for key in results[0]
                }
                found["cache_mib"] = (
                    await asyncio.to_thread(Path(folder, CACHE_FILE).stat)
                ).st_size / 2**20
                await asyncio.to_thread(Path(folder, f"{CACHE_FILE}-clean").unlink)
                found["restart_after_crash_ms"] = (await _run_round(properties, loaded))[
                    "restart_ms"
                ]
                figures |= {f"{key}_{size}": value for key, value in found.items()}
    return figures | {f"{key}_growth": found[key] / figures[f"{key}_{sizes[0]}"] for key in found}


async def _load(properties, numbers):
    """One record per segment, as an export writes them."""
    command = MetadataCommand(kind=COMMAND_KIND_RESTORE, leader_epoch=0)
    async with (
        connect(properties["endpoints"]) as channel,
        CommandLog(channel, TopicManagerConfig.parse(properties)) as log,
    ):
        for tip in PARTITIONS:
            segments = [
                builders.remote_segment(tip, n * 100, n * 100 + 99, state=FINISHED) for n in numbers
            ]
            values = map(convert.segment_metadata_to_pb, segments)
            await log.write(tip, *((command, each) for each in values))


async def _run_round(*arguments):
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "bench.metadata.topic", json.dumps(arguments)),
        cwd=Path(__file__).parents[2],
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await process.communicate()
    assert process.returncode == 0
    return json.loads(output.splitlines()[-1])


async def _round(properties, per_partition):
    started = time.perf_counter()
    manager = TopicBasedRemoteLogMetadataManager()
    await manager.configure(properties)
    assert all(await asyncio.gather(*map(manager.is_ready, PARTITIONS)))
    restart_s, lookups_s = time.perf_counter() - started, []
    for _ in range(LOOKUPS):
        tip, offset = random.choice(PARTITIONS), random.randrange(per_partition * 100)
        started = time.perf_counter()
        segment = await manager.remote_log_segment_metadata(tip, 0, offset)
        lookups_s.append(time.perf_counter() - started)
        assert segment.start_offset <= offset <= segment.end_offset
    await manager.close()
    return {"restart_ms": restart_s * 1000, "lookup_p50_ms": statistics.median(lookups_s) * 1000}


if __name__ == "__main__":
    measured = asyncio.run(_round(*json.loads(sys.argv[1])))
    peak_kib = int(re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1])
    sys.stdout.write(json.dumps(measured | {"peak_rss_mib": peak_kib / 1024}))
