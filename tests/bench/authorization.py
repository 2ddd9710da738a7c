"""Produce throughput with an authorizer and 10,000 ACLs, over that of a broker without one.

The client replays one encoded request, so the broker is the bottleneck. Short rounds alternate
between the two brokers. AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import os
import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.config.keys.security_keys import AUTHORIZER
from aquifer_broker.protocol.codec import decode_response, encode_request
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.access import AccessChange
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import DatabaseSettings, MetadataSettings
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from fixtures.api_requests import error_codes
from fixtures.broker.logs import client_batch
from fixtures.broker.process import running, wire, write_properties
from fixtures.clients.kafka_security import acl
from fixtures.polling import eventually

_SCALE = float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))
_ROUNDS = max(2, int(150 * _SCALE))
_AUTHORIZERS = {2: "", 3: AUTHORIZER}
_REQUESTS_BY_KIB = {1: 120, 16: 100, 256: 12}


async def measure():
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aquifer-bench-")))
        postgres = EmbeddedPostgres(folder, hold_port(), fsync=False)
        await stack.enter_async_context(Supervisor([postgres.spec()], data_dir=folder))
        settings = MetadataSettings(
            database=DatabaseSettings(dsn=postgres.dsn),
            grpc=GrpcServerSettings(listen="127.0.0.1:0"),
        )
        server = await stack.enter_async_context(running_server(settings))
        address = f"127.0.0.1:{server.port}"
        metadata = GrpcClusterMetadata(await stack.enter_async_context(connect(address)))
        others = [acl(each, f"write topic t{each}*") for each in range(int(10_000 * _SCALE) - 1)]
        await metadata.access.alter(
            AccessChange(added_acls=[*others, acl("ANONYMOUS", "write topic t*")])
        )
        sides = {}
        for node_id, authorizer in _AUTHORIZERS.items():
            properties = write_properties(
                folder / f"side-{node_id}.properties",
                node_id=node_id,
                log_dirs=folder / f"side-{node_id}",
                aquifer_metadata_endpoints=address,
                authorizer_class_name=authorizer,
            )
            broker = await stack.enter_async_context(running(properties))
            name = f"t{node_id}"
            sides[name] = await stack.enter_async_context(wire(await broker.address()))
            topic = NewTopic(
                name=name,
                num_partitions=-1,
                replication_factor=-1,
                assignments={0: (node_id,)},
                configs={"retention.ms": "-1"},
            )
            await metadata.create_topics([topic])
        figures = {}
        for kib in _REQUESTS_BY_KIB:
            figures |= await _compare(sides, kib)
        return figures


async def _compare(sides, kib):
    batch, count = client_batch(kib, value=os.urandom(1024)), _REQUESTS_BY_KIB[kib]

    async def mb_s(topic):
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
        values = {"acks": -1, "timeout": 30_000, "topic_data": data}
        frame = b"".join(encode_request(ApiKey.PRODUCE, 9, 0, "bench", values))[4:]
        started_s = time.perf_counter()
        for _ in range(count):
            await sides[topic].send_bytes(frame)
        responses = [await sides[topic].receive_bytes() for _ in range(count)]
        elapsed_s = time.perf_counter() - started_s
        assert not any(error_codes(decode_response(ApiKey.PRODUCE, 9, responses[-1])))
        return count * len(batch) / 1e6 / elapsed_s

    rates = {topic: [] for topic in sides}
    for topic in sides:
        await eventually(lambda topic=topic: mb_s(topic))
    for number in range(_ROUNDS):
        for topic in sorted(sides, reverse=bool(number % 2)):
            rates[topic].append(await mb_s(topic))
    plain, authorized = rates.values()
    return {
        f"plain_mb_s_{kib}k": statistics.median(plain),
        f"authorized_over_plain_{kib}k": statistics.median(
            one / other for one, other in zip(authorized, plain, strict=True)
        ),
    }
