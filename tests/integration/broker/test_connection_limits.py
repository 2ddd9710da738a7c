"""Limits on connections, in `server.properties` and changed on a running broker."""

import asyncio
from contextlib import AsyncExitStack

from aquifer_broker.app import BrokerNode
from aquifer_broker.protocol.versions import ApiKey
from fixtures.broker.listener import connection_count
from fixtures.broker.node import StartBroker
from fixtures.ipv6 import needs_ipv6
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

BROKER = 4
API_VERSIONS = b"\0\0\0\x0a\0\x12\0\0\0\0\0\1\0\0"


async def admitted(port: int, source: str, attempts: int = 4) -> int:
    """How many connections from one address are served at the same time."""
    served = 0
    async with AsyncExitStack() as stack:
        for _ in range(attempts):
            host = "::1" if ":" in source else "127.0.0.1"
            reader, writer = await asyncio.open_connection(host, port, local_addr=(source, 0))
            stack.callback(writer.close)
            writer.write(API_VERSIONS)
            try:
                served += len(await reader.read(1))
            except ConnectionError:
                continue
    return served


async def alter(wire: KafkaWire, configs: dict[str, str | None]) -> ErrorCode:
    changes = [
        {"name": key, "config_operation": int(value is None), "value": value}
        for key, value in configs.items()
    ]
    resource = {"resource_type": BROKER, "resource_name": "1", "configs": changes}
    response = await wire.ask(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": [resource], "validate_only": False}
    )
    return ErrorCode(response.responses[0].error_code)


async def test_overrides_take_addresses_and_names(start_broker: StartBroker) -> None:
    node = await start_broker(
        max_connections_per_ip="1",
        max_connections_per_ip_overrides="localhost:3,::ffff:127.0.0.2:2,127.0.0.3:0",
    )
    port = node.port("PLAINTEXT")
    assert [await admitted(port, f"127.0.0.{n}") for n in (1, 2, 3, 4)] == [3, 2, 0, 1]


@needs_ipv6
async def test_an_empty_host_serves_both_families(start_broker: StartBroker) -> None:
    node = await start_broker(
        listeners="PLAINTEXT://:0",
        advertised_listeners="PLAINTEXT://127.0.0.1:0",
        max_connections_per_ip_overrides="127.0.0.1:1,::1:2",
    )
    assert [await admitted(node.port("PLAINTEXT"), each) for each in ("127.0.0.1", "::1")] == [1, 2]


@needs_ipv6
async def test_an_ipv6_override_matches_however_it_is_spelt(start_broker: StartBroker) -> None:
    node = await start_broker(
        listeners="PLAINTEXT://[::1]:0", max_connections_per_ip_overrides="0:0:0:0:0:0:0:1:2"
    )
    assert await admitted(node.port("PLAINTEXT"), "::1") == 2


async def test_limits_change_while_the_broker_runs(broker: BrokerNode) -> None:
    port, server = broker.port("PLAINTEXT"), broker.servers["PLAINTEXT"]
    per_ip, overrides = "max.connections.per.ip", "max.connections.per.ip.overrides"
    of_listener = "listener.name.plaintext.max.connections"
    async with KafkaWire(port) as wire:

        async def admitted_after(configs: dict[str, str | None], source: str) -> int:
            assert await alter(wire, configs) == ErrorCode.none
            await eventually(lambda: connection_count(server) == 1)
            return await admitted(port, source)

        assert await alter(wire, {per_ip: "0"}) == ErrorCode.invalid_config
        assert await alter(wire, {of_listener: "-1"}) == ErrorCode.invalid_config
        assert await admitted_after({per_ip: "0", overrides: "127.0.0.2:1"}, "127.0.0.3") == 0
        assert await admitted(port, "127.0.0.2") == 1
        unset = {per_ip: None, overrides: None}
        assert await admitted_after({**unset, "max.connections": "4"}, "127.0.0.2") == 3
        assert await admitted_after({of_listener: "3"}, "127.0.0.2") == 2
        resource = {"resource_type": BROKER, "resource_name": "1", "configuration_keys": None}
        described = await wire.ask(
            ApiKey.DESCRIBE_CONFIGS,
            4,
            {"resources": [resource], "include_synonyms": False, "include_documentation": False},
        )
        assert {each.name: each.value for each in described.results[0].configs}[of_listener] == "3"
        assert await alter(wire, {"max.connection.creation.rate": "1000"}) == ErrorCode.none
