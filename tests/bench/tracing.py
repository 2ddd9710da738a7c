"""Cost of telemetry at default sampling: cold reads from two suites, one exporting and one not, in
alternating rounds.

AQUIFER_BENCH_TRACING_MIB sets the topic's size. The receiver discards what it gets, as a collector
would run on another machine.
"""

import asyncio
import os
import statistics
import tempfile
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import grpc
from aquifer_standalone.demo.tiers import ManagerTierWatch
from aquifer_standalone.stack import Stack, StackSettings
from bench import load

MIB = 1 << 20
TOTAL_BYTES = int(os.environ.get("AQUIFER_BENCH_TRACING_MIB", "512")) * MIB
SEGMENT_BYTES = TOTAL_BYTES // 8
ROUNDS = 12


class _Receiver(grpc.GenericRpcHandler):
    def __init__(self):
        self.received_bytes = Counter()

    def service(self, handler_call_details):
        async def discard(request, context):
            self.received_bytes[
                "spans" if "Trace" in handler_call_details.method else "metrics"
            ] += len(request)
            return b""

        return grpc.unary_unary_rpc_method_handler(discard)


async def measure():
    receiver = _Receiver()
    server = grpc.aio.server(handlers=[receiver])
    endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    rates = {"off": [], "on": []}
    async with AsyncExitStack() as stack:
        stack.push_async_callback(server.stop, 0)
        readers = {
            "off": await stack.enter_async_context(_cold_reader(None)),
            "on": await stack.enter_async_context(_cold_reader(endpoint)),
        }
        for number in range(ROUNDS):
            for side in sorted(readers, reverse=bool(number % 2)):
                rates[side].append(await readers[side]())
    if not receiver.received_bytes["spans"]:
        raise RuntimeError("the traced suite exported no spans")
    costs = [100 * (1 - on / off) for on, off in zip(rates["on"], rates["off"], strict=True)]
    return {
        "cold_off_mb_s": statistics.median(rates["off"]),
        "cold_on_mb_s": statistics.median(rates["on"]),
        "cost_percent": statistics.mean(costs),
        "cost_standard_error_percent": statistics.stdev(costs) / ROUNDS**0.5,
    }


@asynccontextmanager
async def _cold_reader(endpoint):
    """Yield a function that consumes a remote partition, too large for the chunk cache, and returns MB/s."""
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        settings = StackSettings(
            data_dir=Path(folder),
            store_fsync=False,
            brokers=1,
            otlp_endpoint=endpoint,
            storage={"AQUIFER_STORAGE_READING__CHUNK_CACHE_BYTES": str(128 * MIB)},
            manager={"AQUIFER_MANAGER_TASK_INTERVAL_MS": "2000"},
        )
        config = {
            "segment.bytes": str(SEGMENT_BYTES),
            "remote.storage.enable": "true",
            "local.retention.bytes": "1",
        }
        async with Stack(settings) as suite:
            await asyncio.to_thread(load.create_topic, suite.bootstrap, "cold", 1, config)
            await asyncio.to_thread(load.produce, suite.bootstrap, "cold", 1, TOTAL_BYTES)
            until = TOTAL_BYTES * 7 // 8 // load.RECORD_BYTES
            async with ManagerTierWatch.open(suite, "cold", 1) as tiers:
                async for _ in tiers.until(
                    lambda states: any(each.local_log_start_offset >= until for each in states),
                    timeout_s=180,
                ):
                    pass

            def read():
                return asyncio.to_thread(load.consume, suite.bootstrap, "cold", {0: until})

            await read()  # warm-up
            yield read
