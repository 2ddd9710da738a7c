"""Requests that wait at a broker's listener while the broker starts."""

import asyncio

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_standalone.readiness import kafka_serving
from fixtures.polling import eventually


@pytest.mark.parametrize("is_admitted", [True, False])
async def test_only_a_broker_that_has_started_answers(
    start_broker, cluster_metadata, monkeypatch, is_admitted
):
    # The probe waits through the rest of the start, however long that takes.
    monkeypatch.setattr("aquifer_standalone.readiness._PROBE_S", 60)
    node = await start_broker(stop=True)
    register = cluster_metadata.register_broker
    probes = []

    async def register_while_a_request_waits(*args, **kwargs):
        probes.append(asyncio.create_task(kafka_serving("127.0.0.1", node.port("PLAINTEXT"))))
        connections = node.servers["PLAINTEXT"].client_connections
        await eventually(lambda: any(each.busy for each in connections()))
        if not is_admitted:
            raise InvalidConfigurationError("refused")
        return await register(*args, **kwargs)

    monkeypatch.setattr(cluster_metadata, "register_broker", register_while_a_request_waits)
    if is_admitted:
        async with node:
            assert await probes[0]
    else:
        with pytest.raises(InvalidConfigurationError, match="refused"):
            await node.__aenter__()
        assert not await probes[0]
        assert not node.is_ready()
