"""Reachability checks of advertised broker addresses."""

import asyncio
from types import SimpleNamespace

from aquifer_admin.health.listeners import address_findings
from aquifer_admin.health.processes import broker_row, connect_error, kafka_address
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT, BrokerInfo, Endpoint
from aquifer_standalone.ports import hold_port


async def test_connect_timeout_is_reported_with_its_duration() -> None:
    """TimeoutError is an OSError, without a text."""
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        error = await connect_error("127.0.0.1", port, timeout_s=0)
        assert error == f"127.0.0.1:{port}: no connection in 0 s"
        assert await connect_error("127.0.0.1", port, timeout_s=60) is None


async def test_a_stopped_broker_is_named_by_its_first_listener() -> None:
    with hold_port() as clients, hold_port() as brokers:
        endpoints = [
            Endpoint(listener="", host="127.0.0.1", port=each.number) for each in (clients, brokers)
        ]
        address, error = await kafka_address(
            BrokerInfo(broker_id=1, incarnation="", endpoints=endpoints), timeout_s=60
        )
    assert address == f"127.0.0.1:{clients.number}"
    assert error.startswith(address)


async def test_the_port_for_brokers_does_not_prove_that_clients_can_connect() -> None:
    session = SimpleNamespace(options=SimpleNamespace(timeout_s=60))
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)

    async def named(*brokers: dict[str, int]) -> list[str]:
        infos = [
            BrokerInfo(
                broker_id=number,
                incarnation="",
                endpoints=tuple(
                    Endpoint(listener=name, host="127.0.0.1", port=port)
                    for name, port in (ports | {INTER_BROKER_ENDPOINT: works}).items()
                ),
            )
            for number, ports in enumerate(brokers)
        ]
        rows = [await broker_row(session, info) for info in infos]
        return [finding.subject for finding in address_findings(infos, rows)]

    async with server:
        with hold_port() as closed:
            works, fails = server.sockets[0].getsockname()[1], closed.number
            assert await named({"A": fails}) == ["broker 0"]
            assert await named({"A": works, "B": works}, {"A": works, "B": fails}) == ["broker 1"]
            assert await named({"A": works, "B": fails}, {"A": works, "B": fails}) == []
