"""The broker's CPU time as partitions and group members grow tenfold and more.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import os
import tempfile
from datetime import timedelta
from pathlib import Path

import psutil
from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.stack import Stack, StackSettings
from fixtures.api_requests import error_codes, values_of
from fixtures.broker.logs import client_batch
from fixtures.broker.process import wire
from fixtures.polling import eventually

_SCALE = float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))
_PARTITIONS_A_TOPIC = max(1, int(100 * _SCALE))
_TOPICS = (1, 10, 50, 100)
_WAIT = timedelta(minutes=5)
_MEMBERS = (100, 1000)


async def measure():
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        settings = StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, fsync=False)
        async with Stack(settings) as stack, wire(stack.bootstrap) as client:
            broker = psutil.Process(stack.supervisor.child("broker-1").pid)

            def cpu_s():
                return sum(broker.cpu_times()[:2])

            return await _members(client, cpu_s) | await _partitions(client, cpu_s)


async def _members(client, cpu_s):
    await _create(client, ["t"], 10)
    join = values_of(ApiKey.CONSUMER_GROUP_HEARTBEAT, None) | {"rebalance_timeout": _WAIT}
    figures = {}
    for size in _MEMBERS:
        before_s = cpu_s()
        for number in range(int(size * _SCALE)):
            member = join | {"group_id": f"group-{size}", "member_id": f"member-{number}"}
            assert not any(
                error_codes(await client.ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, member))
            )
        figures[f"join_cpu_s_{size}_members"] = cpu_s() - before_s
    return figures


async def _partitions(client, cpu_s):
    figures, topics = {}, 0
    for goal in _TOPICS:
        before_s = cpu_s()
        await _create(client, [f"topic-{n}" for n in range(topics, goal)], _PARTITIONS_A_TOPIC)
        each_ms = 1000 * (cpu_s() - before_s) / ((goal - topics) * _PARTITIONS_A_TOPIC)
        figures[f"cpu_ms_a_partition_up_to_{goal * _PARTITIONS_A_TOPIC}"] = each_ms
        topics = goal
    return figures


async def _create(client, names, partitions):
    """Creates topics one by one, and waits until the last partition takes records."""
    for name in names:
        topic = {"name": name, "num_partitions": partitions, "replication_factor": 1}
        request = {"topics": [topic | {"assignments": [], "configs": []}], "timeout": _WAIT}
        assert not any(error_codes(await client.ask(ApiKey.CREATE_TOPICS, 7, request)))
    last = {
        "name": names[-1],
        "partition_data": [{"index": partitions - 1, "records": client_batch()}],
    }

    async def is_writable():
        request = {"transactional_id": None, "acks": -1, "timeout": _WAIT, "topic_data": [last]}
        return not any(error_codes(await client.ask(ApiKey.PRODUCE, 9, request)))

    await eventually(is_writable, 300)
