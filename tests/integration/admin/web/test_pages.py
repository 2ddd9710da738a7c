"""The console's pages, against real services."""

import asyncio
import json
import signal
import sys
from urllib.parse import urlsplit

import aiohttp
import pytest
from aquifer_admin.web.settings import TraceViewer, parse_listen
from aquifer_standalone.ports import hold_port
from aquifer_standalone.trace_collector import TraceCollector
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.ipv6 import needs_ipv6
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import SHOWN_MARKUP, TRACE_ID, add_trace, fill, running_console
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from fixtures.stack.spans import records, send, span
from fixtures.storage.linked_storage import linked_services

ROLES = ("metadata", "manager", "storage")


@pytest.fixture
def closed():
    """An address where nothing listens."""
    with hold_port() as port:
        yield f"127.0.0.1:{port.number}"


@pytest.mark.wide
async def test_every_kind_of_topic_and_then_a_stopped_broker(coordinated_cluster, closed):
    await fill(coordinated_cluster)
    async with running_console(coordinated_cluster._endpoints) as visitor:
        kinds = ("plain classic", "orders tiered", "clicks leader-based", "events coordinated")
        pages = [await visitor.until("/", "Everything is up", "Broker 2 up", *kinds)]
        plots = await visitor.until("/", "Throughput up to", "PUTs of WAL files up to")
        assert "up to 0" not in plots.text.partition("Time to an acknowledgement")[2][:12]
        for name, place in {
            "plain": "on disks",
            "clicks": "in WAL files",
            "events": "in WAL files",
        }.items():
            pages.append(await visitor.until(f"/topics/{name}", f"Offsets 0 to 29 are {place}"))
        events = await visitor.until(
            "/topics/events", "not yet tiered", "diskless.mode coordinator set on the topic"
        )
        assert "still local" not in events.text
        why = await AdminCommand(**coordinated_cluster.endpoints).run("why", "events", "--json")
        found = {row["finding"] for row in why.document["explanations"]}
        assert ("not_yet_tiered" in found, "still_local" in found) == (True, False)
        orders = await visitor.until(
            "/topics/orders",
            "are in the bucket",
            f"{SHOWN_MARKUP} is at offset 12, lag 18",
            "copy finished",
            "still local",
        )
        assert "<img src=x" not in orders.html
        oldest = orders.links("segment=")[-1]
        pages += [orders, await visitor.until(f"/topics/orders{oldest}", "History", "copy started")]
        for page in pages:
            assert "Cannot read" not in page.text
            assert "private-record" not in page.html

        found = await visitor.until("/topics?search=ORD", "orders")
        assert found.links("/topics/") == ["/topics/orders"]
        for path, (status, text) in {
            "/topics/missing": (404, "does not exist"),
            "/topics/a%00b": (400, "Bad request"),
            "/topics/orders?id=other": (404, "has this id"),
            "/topics/orders?partition=1": (404, "the highest is 0"),
            "/topics/orders?offset=-1": (400, "whole number"),
            "/topics/orders?segment=x": (400, "Bad request"),
            "/topics?page=x": (400, "whole number"),
        }.items():
            page = await visitor.open(path)
            assert (page.status, text in page.text) == (status, True), (path, page.text)

        await _assert_traffic_shows_at_once(visitor, coordinated_cluster)
        await _assert_an_outage_is_on_every_page(visitor, coordinated_cluster, closed)

        await coordinated_cluster.stop(2)
        await visitor.until(
            "/",
            "Broker 2 is down",
            "aquifer brokers drain 2 --apply",
            "are under-replicated. Start broker 2",
        )


async def _assert_traffic_shows_at_once(visitor, cluster):
    await visitor.until("/topics/events", "Written 0 B/s")
    await in_thread(produce, cluster.bootstrap, "events", [bytes(1000)] * 100)

    async def leads_the_list():
        page = await visitor.open("/topics?order=traffic")
        assert page.links("/topics/")[0] == "/topics/events"
        return "KiB/s" in page.text

    await eventually(leads_the_list, 60, interval_s=0.3)


async def _assert_an_outage_is_on_every_page(visitor, cluster, closed):
    """The manager still reaches storage, so its answer is "readable", as it is from a cache."""
    path = "/topics/orders?offset=0"
    await visitor.until(path, " readable ")
    async with running_console(cluster.endpoints | {"storage": closed}) as cut_off:
        down = f"The storage service at {closed} is down"
        assert "readable" not in (await cut_off.until(path, down, "reads may fail")).text
        for other in ("/topics", "/groups"):
            await cut_off.until(other, down)
    await cluster.stop_coordinator()
    await visitor.until("/topics/events", "coordinator_down")
    await cluster.start_coordinator()


@pytest.mark.parametrize("has_topic", [False, True])
async def test_a_cluster_keeps_its_kind_when_its_last_stateless_broker_stops(
    tmp_path, metadata_dsn, has_topic
):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster:
        await cluster.start_coordinator()
        await cluster.start_stateless()
        if has_topic:
            await cluster.json("aquifer topics create t --diskless-mode coordinator")
        endpoints = {role: cluster.address(role) for role in ROLES}
        await cluster.stop(0, "manager")

        async with running_console(endpoints) as visitor:
            down = f"The manager service at {endpoints['manager']} is down"
            page = await visitor.until(
                "/", "No broker is running", "no_broker", "WAL backlog", down
            )

        assert ("Start a broker; any new one will do" in page.text) == has_topic
        assert "No broker node has registered" not in page.text


async def test_apache_kafka_needs_no_manager_and_may_use_a_name_twice(
    metadata_server, tmp_path, closed
):
    address = f"127.0.0.1:{metadata_server.port}"
    async with linked_services(address, tmp_path) as services, services.storage() as storage:
        segments = [await services.tier(storage) for _ in range(2)]
        endpoints = {"metadata": address, "storage": services.admin.storage, "manager": closed}
        async with running_console(endpoints) as visitor:
            overview = await visitor.until("/", "Everything is up", "orders Apache Kafka")
            assert "manager" not in overview.text
            assert "In WAL files" not in overview.text
            for each in segments:
                [link] = overview.links(str(each.topic_id_partition.topic_id))
                texts = (
                    "are in the bucket",
                    str(each.segment_id.id),
                    "Other topics have this name",
                )
                assert "Cannot read" not in (await visitor.until(link, *texts)).text


async def test_services_that_are_down_are_named_with_a_remedy(closed):
    async with running_console(dict.fromkeys(ROLES, closed), collector=closed) as visitor:
        down = [f"The {role} service at {closed} is down" for role in ROLES]
        overview = await visitor.until("/", *down, "Start it", "Cannot read the topics")
        assert "0 B" not in overview.text
        await visitor.until("/topics/orders", f"metadata at {closed}: unreachable")
        await visitor.until("/traces", f"trace collector at {closed}: unreachable")
        assert (await visitor.open("/healthz")).status == 200


async def test_every_response_is_guarded(closed):
    allowed = frozenset({"console.example.com"})
    async with running_console(dict.fromkeys(ROLES, closed), allowed_hosts=allowed) as visitor:
        for status, path, options in (
            (200, "/traces", {"headers": {"Host": "console.example.com"}}),
            (403, "/traces", {"headers": {"Host": "other.example.com"}}),
            (200, "/static/console.css", {}),
            (404, "/static/missing.css", {}),
            (404, "/missing", {}),
            (405, "/", {"method": "POST"}),
        ):
            page = await visitor.open(path, **options)
            assert page.status == status, path
            assert page.headers["Content-Security-Policy"].startswith("default-src 'none';")


async def test_traces_are_found_by_topic_and_drawn_to_scale(closed):
    async with TraceCollector() as collector:
        await add_trace(collector)
        endpoints = dict.fromkeys(ROLES, closed)
        async with running_console(endpoints, collector=collector.endpoint) as visitor:
            await visitor.until("/traces?topic=other", "No recent trace matches")
            [link] = (await visitor.open("/traces?topic=orders&failed=on")).links("/traces/")
            trace = await visitor.until(link, SHOWN_MARKUP, "the store is down")
            assert '<rect x="50.0%" width="50.0%"' in trace.html
            assert (await visitor.open(f"/traces/{'0' * 32}")).status == 404


async def test_a_cold_fetch_lists_its_copy_before_the_many_produces(closed):
    produces = [span("produce", **records(offset, offset)) for offset in range(30)]
    copy, fetch = (span(name, **records(0, 29)) for name in ("copy segment", "remote read"))
    async with TraceCollector() as collector:
        await send(collector, *produces, copy, fetch)
        endpoints = dict.fromkeys(ROLES, closed)
        async with running_console(endpoints, collector=collector.endpoint) as visitor:
            page = await visitor.until(f"/traces/{fetch.trace_id.hex()}", "21 more")
    listed = [f"/traces/{each.trace_id.hex()}" for each in (copy, *produces)]
    assert page.links("/traces/") == listed


async def test_work_with_records_is_listed_before_the_services_other_calls(closed):
    produced, failed, other = span("produce"), span("Check", error="no"), span("PutMirrorObject")
    async with TraceCollector() as collector:
        await send(collector, produced, failed, other)
        endpoints = dict.fromkeys(ROLES, closed)
        async with running_console(endpoints, collector=collector.endpoint) as visitor:
            page = await visitor.open("/traces")
    listed = [f"/traces/{each.trace_id.hex()}" for each in (failed, produced, other)]
    assert page.links("/traces/") == listed


async def test_without_the_collector_traces_link_to_the_users_viewer(closed):
    viewer = TraceViewer(url="https://traces.example.com/trace/{trace_id}")
    async with running_console(dict.fromkeys(ROLES, closed), trace_viewer=viewer) as visitor:
        assert (await visitor.open("/traces")).links("https:") == ["https://traces.example.com/"]
        links = (await visitor.open(f"/traces/{TRACE_ID}")).links("https:")
        assert links == [f"https://traces.example.com/trace/{TRACE_ID}"]


async def test_the_command_prints_its_url_refuses_a_taken_port_and_stops_cleanly(closed):
    addresses = [f"--{role}={closed}" for role in ROLES]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "aquifer_admin", "console", "--listen=127.0.0.1:0", "--json"),
        *addresses,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        url = json.loads(await process.stdout.readuntil(b"}"))["url"]
        async with aiohttp.request("GET", f"{url}/healthz") as response:
            assert response.ok
        second = await AdminCommand().run("console", f"--listen={url}", *addresses)
        assert (second.code, second.err.count("\n")) == (1, 1)
        assert "Address already in use; choose another address with --listen" in second.err
    finally:
        process.send_signal(signal.SIGTERM)
        await process.communicate()
    assert process.returncode == 0


@needs_ipv6
@pytest.mark.parametrize("listen", ["0.0.0.0:0", "[::]:0", ":0"])
async def test_every_interface_means_both_families(closed, listen, monkeypatch):
    monkeypatch.setenv("AQUIFER_PRIVATE_NETWORK", "true")
    endpoints = dict.fromkeys(ROLES, closed)
    async with running_console(endpoints, listen=parse_listen(listen)) as visitor:
        for host in ("127.0.0.1", "[::1]"):
            url = f"http://{host}:{urlsplit(visitor.url).port}/healthz"
            async with aiohttp.request("GET", url) as response:
                assert response.ok
