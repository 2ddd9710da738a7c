"""A broker waits for DNS caches only if its name has moved and other brokers can serve meanwhile."""

import asyncio
import socket

import grpc
import pytest
from aquifer_broker.app import new_address
from aquifer_broker.app.new_address import wait_for_dns_caches
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_client.process.presence import known_replicas
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.health.roster import Replica
from aquifer_rpc.channel import connect
from fixtures.broker.cluster_steps import new_process
from fixtures.virtual_loop import run_virtually
from structlog.testing import capture_logs

# These are reserved for documentation, and nothing is sent to them.
HERE, FORMER, PROXY = "192.0.2.1", "192.0.2.2", "192.0.2.3"


@pytest.mark.parametrize(
    ("recorded", "resolved", "company_s", "waited_s"),
    [
        pytest.param([HERE], HERE, 99, 0, id="same address"),
        pytest.param([FORMER], HERE, 99, 20, id="only its own resolver knows"),
        pytest.param([FORMER], FORMER, 99, 20, id="cached address"),
        pytest.param([FORMER], HERE, 0, 0, id="only broker"),
        pytest.param([FORMER], HERE, 5, 5, id="the other broker stops"),
        pytest.param([], HERE, 99, 20, id="known but not in the roster"),
        pytest.param([], PROXY, 99, 0, id="behind a proxy"),
        pytest.param(None, HERE, 99, 0, id="new broker"),
        pytest.param(None, FORMER, 99, 20, id="stateless with a cached address"),
        pytest.param("unknown", HERE, 99, 20, id="unreadable roster"),
    ],
)
@pytest.mark.parametrize("is_stateless", [False, True])
def test_the_wait_in_virtual_time(
    monkeypatch, *, recorded, resolved, company_s, waited_s, is_stateless
):
    config = BrokerConfig.parse(
        {
            "node.id": "1",
            "aquifer.metadata.endpoints": "127.0.0.1:9402",
            "advertised.listeners": "PLAINTEXT://broker.test:9092",
            "aquifer.advertised.dns.cache.ms": "20000",
        }
    )
    view, brokers = ClusterView(), [new_process(2, alive=company_s > 0)]
    if recorded == [] or (recorded and not is_stateless):
        brokers.append(new_process(1, alive=False))
    view.apply(ClusterUpdate(version=1, brokers=tuple(brokers)))

    def with_name(hosts):
        return [f"{host}:9092" for host in ("broker.test", *hosts)]

    async def roster():
        if recorded == "unknown":
            return None
        runs = [([PROXY], 30_000), (recorded, 3000)] if recorded else []
        return [
            Replica("broker", "broker 7", addresses=with_name(hosts), reported_ago_ms=ago_ms)
            for hosts, ago_ms in runs
        ]

    async def dial(*_):
        raise ConnectionRefusedError if resolved == PROXY else TimeoutError

    async def start():
        loop = asyncio.get_running_loop()
        loop.call_later(company_s, view.apply, ClusterUpdate(version=2, removed_broker_ids=(2,)))
        return await wait_for_dns_caches(config, view, roster), round(loop.time())

    monkeypatch.setattr(new_address, "_is_own", HERE.__eq__)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [(0, 0, 0, "", (resolved, 0))])
    monkeypatch.setattr(asyncio, "open_connection", dial)

    assert run_virtually(start()) == (with_name({HERE} & {resolved}), waited_s)


async def test_the_addresses_of_this_machine_are_recognised():
    assert "127.0.0.1" in await new_address._own_addresses("localhost")


@pytest.mark.parametrize("code", ["UNIMPLEMENTED", "INTERNAL"])
async def test_an_unreadable_roster_is_logged_and_not_taken_for_an_empty_one(code):
    async def refuse(_, context):
        await context.abort(grpc.StatusCode[code], "no")

    methods = {"DescribeRoster": grpc.unary_unary_rpc_method_handler(refuse)}
    service = grpc.method_handlers_generic_handler("aquifer.metadata.v1.RosterService", methods)
    server = grpc.aio.server(handlers=[service])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with connect(f"127.0.0.1:{port}") as channel:
            with capture_logs() as logged:
                assert await known_replicas(channel) is None
    finally:
        await server.stop(None)
    assert any(line["event"] == "roster_not_read" for line in logged)
