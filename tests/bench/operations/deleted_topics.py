"""What 10,000 deleted topics cost an idle broker that is limited to 1,024 open files, also after
its restart.

Each topic has one partition with one record, and 100 exist at a time. AQUIFER_BENCH_SCALE below 1
shrinks the run for a smoke test.
"""

import asyncio
import resource
import time
from dataclasses import replace

import psutil
from aquifer_standalone.backends import Store
from bench.kafka.sides import cpu_s_of
from bench.replication import _scaled as scaled
from bench.stores import _stack
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

_TOPICS = 10_000
_AT_ONCE = 100
_FILES = 1024
_SETTLING_S = 70
_IDLE_S = 120
"""Two rounds of the work that a broker does each minute."""


async def measure():
    metadata = {"AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "86400"}
    names = [f"topic-{number}" for number in range(scaled(_TOPICS))]
    async with _stack(Store.EMBEDDED, metadata=metadata, fsync=False, coordinators=0) as (stack, _):

        def limited():
            broker = psutil.Process(stack.supervisor.child("broker-1").pid)
            broker.rlimit(resource.RLIMIT_NOFILE, (_FILES, _FILES))
            return broker

        broker, client = limited(), {"bootstrap.servers": stack.bootstrap, "log_level": 0}
        await asyncio.to_thread(_come_and_go, client, ["warm"])
        yield await _idle(broker, "before")
        started_s = time.monotonic()
        for start in range(0, len(names), _AT_ONCE):
            await asyncio.to_thread(_come_and_go, client, names[start : start + _AT_ONCE])
        yield {"topics_s": len(names) / (time.monotonic() - started_s)}
        yield await _idle(broker, "after")
        spec = stack.supervisor.child("broker-1").spec
        await stack.supervisor.remove("broker-1")
        started_s = time.monotonic()
        limit = ("/bin/sh", "-c", f'ulimit -n {_FILES} && exec "$@"', "sh")
        await stack.supervisor.add(replace(spec, argv=(*limit, *spec.argv), ready_timeout_s=600))
        broker = limited()
        await asyncio.to_thread(_come_and_go, client, ["last"])
        yield {"restart_s": time.monotonic() - started_s}
        yield await _idle(broker, "restarted")


def _come_and_go(client, names):
    admin, producer, errors = AdminClient(client), Producer(client), []
    for answer in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        answer.result(120)
    for name in names:
        producer.produce(name, b"record", on_delivery=lambda error, _: errors.append(error))
    producer.flush(120)
    assert errors == [None] * len(names), set(errors)
    del producer
    for answer in admin.delete_topics(names).values():
        answer.result(120)


async def _idle(broker, when):
    await asyncio.sleep(scaled(_SETTLING_S))
    before_s, idle_s = cpu_s_of(broker.pid), scaled(_IDLE_S)
    await asyncio.sleep(idle_s)
    return {
        f"{when}_cpu_ms_s": 1000 * (cpu_s_of(broker.pid) - before_s) / idle_s,
        f"{when}_rss_mib": broker.memory_info().rss / 2**20,
        f"{when}_files": broker.num_fds(),
    }
