"""A unit with TLS beside another broker, through a renewed certificate, a hung worker and its own stop."""

import asyncio
import os
import signal
import ssl
from dataclasses import replace

import pytest
from aquifer_standalone.ports import LOOPBACK, release_all
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.stack import STATELESS, Stack
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.broker.unit import WORKERS, running_unit
from fixtures.clients.kafka_traffic import Puller, Pusher, assert_same, records_of
from fixtures.deployment.port_map import hold_consecutive_ports
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings

DEADLINE_S = 120
RECORDS = 200


async def certificate_at(address):
    host, port = address.split(":")
    return (await asyncio.to_thread(ssl.get_server_certificate, (host, port), timeout=10)).strip()


@pytest.mark.timeout(600)
async def test_workers_renew_their_certificate_and_lose_no_record(tmp_path, otlp_collector):
    settings = replace(
        quick_settings(tmp_path, coordinators=1, broker=STATELESS),
        secure=True,
        otlp_endpoint=otlp_collector.endpoint,
    )
    async with Stack(settings) as stack:
        credentials, ports = stack.credentials, hold_consecutive_ports(2 * WORKERS)
        clients, internal = (f"{LOOPBACK}:{port.number}" for port in ports[::WORKERS])
        addresses = [f"{LOOPBACK}:{port.number}" for port in ports[:WORKERS]]
        own = credentials.broker_properties(clients, internal)
        overrides = (f"{key}={value}" for key, value in own.items())
        release_all(ports)
        file = tmp_path / "broker-1.properties"
        async with running_unit(file, tmp_path / "unit", *overrides) as unit:
            security = credentials.librdkafka()

            def is_healthy():
                return grpc_serving(unit.health, tls=credentials.grpc_client(None).tls)

            async def is_unhealthy():
                return not await is_healthy()

            async def all_serve_the_file():
                for address in addresses:
                    assert (
                        await certificate_at(address) in credentials.pem_file("broker").read_text()
                    )
                return True

            def write(pushers, seed):
                for pusher in pushers:
                    for record in records_of(RECORDS, seed=seed):
                        pusher.push(record)

            async def flush(pushers):
                await asyncio.gather(*(asyncio.to_thread(pusher.flush) for pusher in pushers))

            await eventually(is_healthy, DEADLINE_S, 0.2)
            admin = AdminClient({"bootstrap.servers": clients, "log_level": 0, **security})
            await asyncio.wrap_future(admin.create_topics([NewTopic("t", 3)])["t"])
            options = {"enable.idempotence": True, **security}
            with (
                Pusher(clients, "t", 0, **options) as first,
                Pusher(clients, "t", 1, **options) as second,
                Pusher(clients, "t", 2, **options) as third,
            ):
                pushers = (first, second, third)
                write(pushers, seed=0)
                await flush(pushers)

                credentials.pem_file("broker").unlink()
                credentials.pem_file("broker")
                await eventually(all_serve_the_file, DEADLINE_S, 0.5)

                hung = unit.pids()[1]
                os.kill(hung, signal.SIGSTOP)
                write(pushers, seed=1)
                await eventually(is_unhealthy, DEADLINE_S, 0.2)
                await eventually(is_healthy, DEADLINE_S, 0.2)
                assert [line["pid"] for line in unit.logged("worker_hangs")] == [hung]
                assert await all_serve_the_file()
                await flush(pushers)

                write(pushers, seed=2)
                unit.process.send_signal(signal.SIGTERM)
                assert await unit.process.wait() == 0
                await flush(pushers)
        for partition, pusher in enumerate(pushers):
            assert [record.offset for record in pusher.acked] == list(range(3 * RECORDS))
            with Puller(stack.bootstrap, "t", partition, 0, **security) as puller:
                assert_same(await asyncio.to_thread(puller.pull, 3 * RECORDS), pusher.acked)
    instances = {span.instance for span in otlp_collector.spans}
    assert {f"{clients}-worker-{number}" for number in range(WORKERS)} <= instances
