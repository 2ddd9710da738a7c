"""The broker's CPU time for a sign-in with a token, beyond that of the TLS connection.

Ten clients connect again and again. Every connection has a token of its own, and asks for the API
versions first, as clients do. Rounds alternate with connections that stop there.
AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import os
import statistics
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import psutil
from aquifer_broker.protocol.versions import ApiKey
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import DatabaseSettings, MetadataSettings
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_rpc.tls.contexts import new_context
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from fixtures.broker.process import running, write_properties
from fixtures.clients.bearer_login import oauth_properties, sign_in
from fixtures.clients.tokens import SigningKey, key_set
from fixtures.kafka_wire import KafkaWire
from fixtures.tls_authority import Authority

_SCALE = float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))
_ROUNDS = max(2, int(7 * _SCALE))
_CLIENTS = 10
_CONNECTIONS = max(20, int(300 * _SCALE))
_VERSIONS = {"client_software_name": "bench", "client_software_version": "1"}


async def measure():
    keys = {each.lower(): SigningKey(each) for each in ("RS256", "ES256")}
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aquifer-bench-")))
        connect, process = await _start_broker(stack, folder, keys.values())

        async def client(tokens):
            for token in tokens:
                async with connect() as wire:
                    await wire.ask(ApiKey.API_VERSIONS, 3, _VERSIONS)
                    assert token is None or not (await sign_in(wire, token)).error_code

        async def cpu_ms(key):
            tokens = [key and key.sign(jti=str(n), groups="g" * 400) for n in range(_CONNECTIONS)]
            before_s = sum(process.cpu_times()[:2])
            await asyncio.gather(*(client(tokens[each::_CLIENTS]) for each in range(_CLIENTS)))
            await asyncio.sleep(0.05)
            return (sum(process.cpu_times()[:2]) - before_s) * 1000 / _CONNECTIONS

        sides = {"tls": None, **keys}
        # The first round warms up.
        rounds = [{n: await cpu_ms(key) for n, key in sides.items()} for _ in range(_ROUNDS + 1)][
            1:
        ]
    return {"tls_cpu_ms": statistics.median(each["tls"] for each in rounds)} | {
        f"{name}_beyond_tls_cpu_ms": statistics.median(each[name] - each["tls"] for each in rounds)
        for name in keys
    }


async def _start_broker(stack, folder, keys):
    postgres = EmbeddedPostgres(folder, hold_port(), fsync=False)
    await stack.enter_async_context(Supervisor([postgres.spec()], data_dir=folder))
    settings = MetadataSettings(
        database=DatabaseSettings(dsn=postgres.dsn), grpc=GrpcServerSettings(listen="127.0.0.1:0")
    )
    server = await stack.enter_async_context(running_server(settings))
    authority, keystore, keys_file = Authority(), folder / "broker.pem", folder / "keys.json"
    pair = authority.issue()
    keystore.write_bytes(pair.key + pair.certificate)
    keys_file.write_text(key_set(*keys))
    properties = oauth_properties(keys_file.as_uri()) | {
        "listener.security.protocol.map": "PLAINTEXT:SASL_SSL",
        "ssl.keystore.location": keystore,
        "aquifer.metadata.endpoints": f"127.0.0.1:{server.port}",
    }
    file = write_properties(folder / "server.properties", **properties)
    broker = await stack.enter_async_context(running(file))
    port = int((await broker.address()).rpartition(":")[2])
    tls = new_context(ca_pem=authority.certificate.decode())
    return lambda: KafkaWire(port, tls=tls), psutil.Process(broker.process.pid)
