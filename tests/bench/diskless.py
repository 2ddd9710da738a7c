"""Diskless topics in three zones: three replicas, acks=all, 40 ms added to store requests.

`latency` reads the uploader's spans, so it includes its tracing. `load` runs untraced and counts bytes and
requests in proxies. AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import io
import os
import signal
import statistics
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import psutil
from aquifer_broker.config.keys.diskless_keys import DISKLESS_DEFINITIONS
from aquifer_rpc.telemetry import semconv
from aquifer_standalone.stack import BUCKET, StackSettings
from aquifer_standalone.trace_collector import TraceCollector
from aquifer_standalone.zones.stack import ZonedStack, zone_client
from bench.load import create_topic
from bench.replication import _scaled as scaled
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from minio import Minio

_ZONES = range(3)
_PARTITIONS = 10
_RATE = 5_000_000
_BATCH_BYTES = 100 * 1024
_DEADLINE_S = 120
_DEFAULTS = {each.name: each.default for each in DISKLESS_DEFINITIONS}
_FILE_BYTES = _DEFAULTS["diskless.wal.file.bytes"]
_BUFFER_BYTES = _DEFAULTS["diskless.wal.buffer.bytes"]
_SINGLE_RECORDS = {"batch.num.messages": 1}


async def latency():
    # Brokers otherwise trace only a few produces a second.
    with patch.dict(os.environ, OTEL_TRACES_SAMPLER="parentbased_always_on"):
        async for figures in _latency():
            yield figures


async def _latency():
    figures = {}
    async with TraceCollector() as collector, _cluster(collector.endpoint) as stack:
        for partitions in (_PARTITIONS, 100, 1000):
            suffix = "" if partitions == _PARTITIONS else f"_{partitions}p"
            client = await asyncio.to_thread(
                _Client, stack, f"p{partitions}", scaled(partitions), {"linger.ms": 100}
            )
            await asyncio.to_thread(_wait_until_idle)
            await asyncio.to_thread(client.send, scaled(2 * 500), _RATE // 500, _RATE)  # warm-up
            started_ns = time.time_ns()
            rate = await asyncio.to_thread(client.send, scaled(8 * 500), _RATE // 500, _RATE)
            await asyncio.sleep(2)  # spans are exported once a second
            for name, values in (
                ("ack_overhead", _overheads_ms(collector, started_ns)),
                ("ack", client.latencies_ms),
            ):
                percentiles = statistics.quantiles(values, n=100, method="inclusive")
                figures[f"{name}_ms_p50{suffix}"] = percentiles[49]
                figures[f"{name}_ms_p99{suffix}"] = percentiles[98]
            figures[f"paced_mb_s{suffix}"] = rate
            yield figures


async def load():
    async with _cluster(meter_brokers=True) as stack:
        # First, while the broker's memory has not grown yet.
        figures = await _stalled(stack)
        for measure in (_pipelining, _traffic, _small_batches, _full_load):
            await asyncio.to_thread(_wait_until_idle)
            figures |= await asyncio.to_thread(measure, stack)
        return figures


PARTS = {"latency": latency, "load": load}


@asynccontextmanager
async def _cluster(otlp_endpoint=None, **meters):
    class Cluster(ZonedStack):
        def _broker_properties(self, number):
            properties = super()._broker_properties(number)
            if otlp_endpoint and number == 0:
                properties["aquifer.telemetry.endpoint"] = otlp_endpoint
            return properties

    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        settings = StackSettings(
            data_dir=Path(folder),
            store_fsync=False,
            broker={"log.retention.check.interval.ms": "300000"},
        )
        async with Cluster(settings, **meters) as stack:
            yield stack
            # A clean stop would flush logs that are about to be deleted.
            for zone in _ZONES:
                broker = stack.supervisor.child(f"broker-{zone + 1}")
                broker.signal(signal.SIGKILL)
                await broker.stop()


class _Client:
    """A new diskless topic and a producer in the first zone, warmed up with one record per partition."""

    def __init__(self, stack, topic, partitions, settings=None):
        config = {"diskless.enable": "true", "diskless.mode": "leader", "min.insync.replicas": "2"}
        create_topic(stack.bootstrap, topic, partitions, config, len(_ZONES))
        self._topic, self._partitions = topic, partitions
        self._producer = Producer({**_settings(stack, 0), "acks": "all", **(settings or {})})
        self.send(partitions, 1)

    def send(self, count, record_bytes, bytes_per_s=float("inf")):
        """Returns the acknowledged MB/s."""
        self.latencies_ms, value = [], os.urandom(record_bytes)
        started = time.perf_counter()
        for number in range(count):
            time.sleep(max(0, started + number * record_bytes / bytes_per_s - time.perf_counter()))
            self._producer.produce(
                self._topic, value, partition=number % self._partitions, on_delivery=self._delivered
            )
            self._producer.poll(0)
        if self._producer.flush(_DEADLINE_S):
            raise TimeoutError(f"{self._topic}: records were not acknowledged")
        return count * record_bytes / 1e6 / (time.perf_counter() - started)

    def _delivered(self, error, message):
        if error is not None:
            raise KafkaException(error)
        self.latencies_ms.append(message.latency() * 1000)


def _wait_until_idle():
    """Lets the manager adopt new partitions, and leaders read the previous measurement's files."""
    for _ in range(scaled(30)):
        if psutil.cpu_percent(1) < 40:
            return


def _settings(stack, zone):
    return {"bootstrap.servers": stack.bootstrap, "log_level": 0, **zone_client(zone)}


def _overheads_ms(collector, since_ns):
    """For each Produce request, from the end of its PutWalFile call until it has its result."""
    spans = {key: span for trace in collector.traces() for key, span in trace.spans.items()}
    stored_ns = {
        request: call.end_ns
        for call in sorted(spans.values(), key=lambda span: span.end_ns)
        if call.name.endswith("PutWalFile") and (put := spans.get(call.parent_id))
        for request in (put.parent_id, *put.linked_ids)
    }
    return [
        (span.end_ns - stored_ns[key]) / 1e6
        for key, span in spans.items()
        if span.name == semconv.DISKLESS_PRODUCE_SPAN.name
        and span.start_ns > since_ns
        and key in stored_ns
    ]


async def _stalled(stack):
    """Offers three times the WAL buffer to a broker whose store does not respond."""
    clients = [await asyncio.to_thread(_Client, stack, f"stalled-{n}", 1) for n in range(3)]
    memory = psutil.Process(stack.supervisor.child("broker-1").pid).memory_info
    before = peak = memory().rss
    stack.store_links[0].flowing.clear()
    count = scaled(_BUFFER_BYTES // _BATCH_BYTES)
    sending = asyncio.gather(*(asyncio.to_thread(c.send, count, _BATCH_BYTES) for c in clients))
    for _ in range(scaled(40)):
        await asyncio.sleep(0.1)
        peak = max(peak, memory().rss)
    stack.store_links[0].flowing.set()
    await sending
    return {
        "stalled_memory_growth_mb": (peak - before) / 1e6,
        "stalled_memory_over_wal_buffer": (peak - before) / _BUFFER_BYTES,
    }


def _pipelining(stack):
    def rate(depth):
        settings = {**_SINGLE_RECORDS, "max.in.flight": depth}
        return _Client(stack, f"depth-{depth}", 1, settings).send(scaled(12) * depth, _BATCH_BYTES)

    return {"five_in_flight_over_one": rate(5) / rate(1)}


def _traffic(stack):
    """Batches of 100 KiB at 5 MB/s, then a consumer in every zone. The GETs are those of the worst zone."""
    before_gets = [link.wal_requests["GET"] for link in stack.store_links]
    before_puts = stack.traffic()["PUT"]
    client, count = _Client(stack, "traffic", _PARTITIONS, _SINGLE_RECORDS), scaled(300)
    before = stack.traffic()
    client.send(count, _BATCH_BYTES, _RATE)
    replicated = (stack.traffic() - before)["brokers"]
    for zone in _ZONES:
        with Consumer({**_settings(stack, zone), "group.id": "bench"}) as consumer:
            consumer.assign([TopicPartition("traffic", n, 0) for n in range(_PARTITIONS)])
            messages = consumer.consume(count + _PARTITIONS, _DEADLINE_S)
            assert sum(each.error() is None for each in messages) == count + _PARTITIONS
    gets = max(stack.store_links[zone].wal_requests["GET"] - before_gets[zone] for zone in _ZONES)
    return {
        "replicated_over_produced": replicated / (count * _BATCH_BYTES),
        "gets_per_file_and_zone": gets / (stack.traffic()["PUT"] - before_puts),
    }


def _small_batches(stack):
    client = _Client(stack, "small", _PARTITIONS, _SINGLE_RECORDS)
    return {"small_batches_per_s": client.send(scaled(5000), 1000) * 1000}


def _cpu_s(stack):
    """CPU time so far. `client` is this process, so it includes the proxies."""
    used = Counter(client=time.process_time())
    for each in stack.supervisor.status():
        if (role := each.name.partition("-")[0]) in ("broker", "storage", "s3"):
            used[role] += sum(psutil.Process(each.pid).cpu_times()[:2])
    return used


def _full_load(stack):
    files = scaled(48)
    _raw_put_mb_s(stack, scaled(8))  # warm-up
    raw = _raw_put_mb_s(stack, files)
    client, count = _Client(stack, "load", _PARTITIONS), files * _FILE_BYTES // _BATCH_BYTES
    client.send(count // 2, _BATCH_BYTES)  # warm-up
    _wait_until_idle()
    before, before_s, gib = stack.traffic(), _cpu_s(stack), count * _BATCH_BYTES / 2**30
    rate = client.send(count, _BATCH_BYTES)
    return {
        **{f"cpu_s_per_gib_{role}": s / gib for role, s in (_cpu_s(stack) - before_s).items()},
        "raw_put_mb_s": raw,
        "produce_mb_s": rate,
        "produce_over_raw_put": rate / raw,
        "puts_per_gib": (stack.traffic() - before)["PUT"] / gib,
    }


def _raw_put_mb_s(stack, files):
    """The `minio` client through the same proxy, with as many uploads in flight as fit a broker's buffer."""
    target = stack.s3.target
    client = Minio(
        stack.store_links[0].address,
        access_key=target.access_key,
        secret_key=target.secret_key,
        secure=False,
        region=target.region,
    )
    data = os.urandom(_FILE_BYTES)

    def put(number):
        client.put_object(BUCKET, f"raw/{number}", io.BytesIO(data), len(data), part_size=len(data))

    started = time.perf_counter()
    with ThreadPoolExecutor(_BUFFER_BYTES // _FILE_BYTES) as threads:
        list(threads.map(put, range(files)))
    return files * len(data) / 1e6 / (time.perf_counter() - started)
