"""The roster in PostgreSQL, and what the command, the console and the gauge make of it."""

import asyncio
import json
import socket
import subprocess
import sys
from contextlib import AsyncExitStack
from dataclasses import replace
from types import SimpleNamespace

import psycopg
import pytest
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb
from aquifer.metadata.v1 import roster_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.roster_service_pb2_grpc import RosterServiceStub
from aquifer_admin.costs.prices import DEFAULT_PRICES
from aquifer_admin.health.reader import read_health
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.web.attention import findings as console_findings
from aquifer_admin.web.queries import Queries
from aquifer_client.process import presence
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.roster import RUNNING, SILENT, STOPPED, Replica
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_metadata.adapters.postgres.cluster.roster import SqlRosterStore
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.roster import attendance
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.process.addresses import own_addresses
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_rpc.telemetry.findings import _observe
from aquifer_standalone.ports import hold_port
from aquifer_storage.app import running_server as running_storage
from aquifer_storage.settings import StorageSettings
from fixtures.broker.logs import ManualClock
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.storage.key_rings import KeyRingFiles, new_key_ring
from sqlalchemy import event

STORAGE = Replica("storage", "storage at a:1", "a", ("a:1",))
METADATA = Replica("metadata", "metadata at m:1", "m", ("m:1",))


@pytest.fixture(scope="module")
def shared_dsn(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        yield dsn


@pytest.fixture
def sql(shared_dsn):
    with psycopg.connect(shared_dsn, autocommit=True) as connection:
        connection.execute("TRUNCATE process, kafka_broker, remote_store")
        yield connection.execute


@pytest.fixture
async def desk(shared_dsn, sql):
    """An `Attendance` on PostgreSQL, whose time the test advances."""
    async with Database(DatabaseOptions(dsn=shared_dsn)) as database:
        clock, store = ManualClock(), SqlRosterStore(database)
        own = attendance.Attendance(store, clock)

        async def after(*steps_s):
            for step_s in steps_s:
                await clock.sleep(step_s)
                sql("UPDATE process SET reported_at = reported_at - %s * interval '1 s'", [step_s])
                roster = await own.refresh()
            return {key: process.replica.state for key, process in roster.processes.items()}

        yield SimpleNamespace(
            report=own.report, forget=own.forget, after=after, store=store, database=database
        )


async def test_silence_lasts_until_a_report_or_the_operator_ends_it(desk):
    await desk.report(1, STORAGE)
    assert await desk.forget("a:1") == []
    assert await desk.after(5, 5, 5) == await desk.after(600) == {1: SILENT}
    assert await desk.forget("a:1") == [STORAGE.name]
    assert await desk.after(5) == {1: STOPPED}
    await desk.report(1, STORAGE)
    assert await desk.after(0) == {1: RUNNING}


async def test_a_late_report_does_not_undo_a_stop(desk):
    await desk.report(1, STORAGE._replace(state=STOPPED))
    await desk.report(1, STORAGE)
    assert await desk.after(5, 5, 5) == {1: STOPPED}


async def test_nobody_is_blamed_for_an_outage_of_the_service(desk):
    await desk.report(1, STORAGE)
    assert await desk.after(600, 5, 5) == {1: RUNNING}
    assert await desk.after(5) == {1: SILENT}


async def test_the_callers_of_a_dead_metadata_replica_get_time_to_find_another(desk):
    await desk.store.exchange({1: STORAGE, 2: METADATA})
    assert await desk.after(0, 5, 5, 3) == {1: RUNNING, 2: SILENT}
    assert await desk.after(6, 6) == {1: SILENT, 2: SILENT}


async def test_repeated_reports_share_one_statement(desk):
    await asyncio.gather(*(desk.report(number, STORAGE) for number in range(30)))
    statements = []
    engine = desk.database.engine.sync_engine
    event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call))
    for _ in range(6):
        await asyncio.gather(*(desk.report(number, STORAGE) for number in range(30)))
        assert set((await desk.after(5)).values()) == {RUNNING}
    assert len(statements) == 6


async def test_the_rows_are_bounded(desk, monkeypatch):
    await desk.store.exchange(dict.fromkeys(range(250), STORAGE._replace(state=STOPPED)))
    assert len(await desk.after(0, 0)) == 200
    bound = replace(attendance.REPORTING_PROCESSES, most=200)
    monkeypatch.setattr(attendance, "REPORTING_PROCESSES", bound)
    with pytest.raises(InvalidRequestError, match="200"):
        await desk.report(999, STORAGE)
    assert await desk.after(31 * 86400, 0) == {}


@pytest.fixture
async def site(shared_dsn, sql, tmp_path, monkeypatch):
    """A metadata service and one storage replica. The name `storage.test` has the addresses in `hosts`."""
    hosts, held, lookup = ["127.0.0.1"], hold_port(), socket.getaddrinfo
    port = held.number

    def getaddrinfo(host, *args, **options):
        own = hosts if host == "storage.test" else [host]
        return [record for address in own for record in lookup(address, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(presence, "_UNREACHABLE_S", 0)
    async with AsyncExitStack() as stack:
        held.release()
        server = await stack.enter_async_context(running_server(metadata_settings(shared_dsn)))
        channel = await stack.enter_async_context(connect(server.address))

        def storage(host):
            """It has no metadata endpoints, so that the test decides what it reports."""
            grpc = {"listen": f"{host}:{port}", "drain_grace_s": 0}
            files = {"root": tmp_path}
            return running_storage(
                StorageSettings(backend="filesystem", filesystem=files, grpc=grpc)
            )

        def session():
            name = f"{'storage.test' if hosts[1:] else hosts[0]}:{port}"
            return Session(
                ConnectionOptions(
                    metadata=(server.address,),
                    manager=(CLOSED_ADDRESS,),
                    storage=(name,),
                    timeout_s=30,
                )
            )

        async def findings():
            async with session() as opened, Queries(opened, DEFAULT_PRICES) as queries:
                health = await read_health(opened)
                rows = [row for row in await queries._services() if row.role != "manager"]
            command, console = (
                [(item.code, item.subject) for item in found if item.subject != "database"]
                for found in (health.findings, console_findings(rows, health))
            )
            assert command == console
            return command

        async def shows(*expected):
            async def agrees():
                assert await findings() == list(expected)
                return True

            await eventually(agrees)

        async def fall_silent(service, address, host=""):
            replica = Replica(
                service,
                f"{service} at {address}",
                host or socket.gethostname(),
                (address,),
                state=SILENT,
            )
            async with Database(DatabaseOptions(dsn=shared_dsn)) as database:
                await SqlRosterStore(database).exchange(
                    {1: replica._replace(reported_ago_ms=20_000)}
                )

        await stack.enter_async_context(storage(hosts[0]))
        yield SimpleNamespace(
            hosts=hosts,
            sql=sql,
            first=f"127.0.0.1:{port}",
            second=f"127.0.0.2:{port}",
            metadata=server.address,
            channel=channel,
            storage=storage,
            session=session,
            shows=shows,
            fall_silent=fall_silent,
        )


def gauge(code):
    return sum(point.value for point in _observe(None) if code in point.attributes.values())


async def test_a_replica_behind_a_name_is_named_unless_it_was_stopped(site):
    site.hosts.append("127.0.0.2")
    async with site.storage("127.0.0.2"):
        await site.shows()
    await site.shows(("service_down", f"storage at {site.second}"))
    async with presence.present(site.channel, "storage", site.second, Peers()):
        pass
    await site.shows()


async def test_a_dead_replica_is_remembered_after_it_has_left_the_name(site):
    await site.fall_silent("storage", site.second)
    await eventually(lambda: gauge("service_down"))
    down = ("service_down", f"storage at {site.second}")
    await site.shows(down)
    site.hosts.append("127.0.0.2")
    await site.shows(down)
    async with site.session() as session:
        await session.metadata.forget_replica(address=site.second)
    await site.shows()


@pytest.mark.parametrize("service", ["storage", "broker"])
async def test_a_silent_process_that_answers_here_is_cut_off_from_metadata(site, service):
    await site.fall_silent(service, site.second)
    async with site.storage("127.0.0.2"):
        await site.shows(("peer_unreachable", "metadata"))


async def test_a_dead_replica_on_the_loopback_of_another_host_is_not_taken_for_the_one_here(site):
    site.hosts.append("127.0.0.2")
    async with (
        site.storage("127.0.0.2"),
        presence.present(site.channel, "storage", site.second, Peers()),
    ):
        await eventually(lambda: site.sql("SELECT FROM process WHERE service = 'storage'").rowcount)
        site.sql("UPDATE process SET started_at = now() - interval '1 hour'")
        await site.fall_silent("storage", site.second, "elsewhere")
        await site.shows(("service_down", f"storage at {site.second}"))


async def test_the_command_lists_a_dead_replica_and_forgets_it(site):
    async def aquifer(*words):
        addresses = (
            "--metadata",
            site.metadata,
            "--storage",
            site.first,
            "--manager",
            CLOSED_ADDRESS,
        )
        command = (sys.executable, "-m", "aquifer_admin", *words, *addresses)
        done = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, text=True, timeout=120
        )
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    await site.fall_silent("storage", site.second, "elsewhere")
    code, text = await aquifer("status")
    assert code == 1
    assert f"storage {site.second} elsewhere silent" in text
    assert await aquifer("services", "forget", site.second) == (
        0,
        f"Forgot storage at {site.second}.",
    )
    assert "no replica at" in (await aquifer("services", "forget", site.second))[1]
    code, text = await aquifer("status", "--json")
    assert (code, [row["state"] for row in json.loads(text)["replicas"]]) == (0, [RUNNING, STOPPED])


async def test_a_cut_shows_until_it_heals_or_its_reporter_stops(site):
    peers, cut = Peers(), ("peer_unreachable", f"storage at {site.second}")
    peers.lost(1, "storage", site.second, "no answer\0")
    async with presence.present(site.channel, "broker", CLOSED_ADDRESS, peers):
        await site.shows(cut)
        peers.forget(1)
        await site.shows()
        peers.lost(1, "storage", site.second, "no answer")
        await site.shows(cut)
    await site.shows()


async def test_the_plugin_s_cuts_show_too(site):
    report = kafka_pb.KafkaBrokerReport(level=LATEST_LEVEL, cluster_id="c", broker_id=7)
    report.unreachable.add(service="storage", address=site.second, cause="no answer")
    method = KafkaClusterServiceStub(site.channel).ReportKafkaBroker
    await call_unary(method, kafka_pb.ReportKafkaBrokerRequest(report=report))

    async def is_named():
        async with site.session() as session:
            found = (await session.metadata.describe_roster()).findings
        return "broker 7 of Apache Kafka cluster c cannot reach storage at" in str(found)

    await eventually(is_named)


async def test_a_key_is_free_only_if_every_storage_replica_is_seen_without_it(site, sql, tmp_path):
    def storage(ring):
        return running_storage(
            StorageSettings(
                backend="filesystem",
                filesystem={"root": tmp_path / "store"},
                metadata={"endpoints": site.metadata},
                encryption={"key_ring_file": ring.path},
            )
        )

    async def usage(**changes):
        outcome = await replace(admin, **changes).run("keys", "usage", "old", "--json")
        return outcome.code, outcome.document["needed"]

    def until_running(count):
        query = "SELECT 1 FROM process WHERE service = 'storage' AND state = %s"
        return eventually(lambda: len(sql(query, [RUNNING]).fetchall()) == count)

    forgotten = new_key_ring(tmp_path / "forgotten", "old")
    rotated = KeyRingFiles(tmp_path / "rotated")
    rotated.put("old", (tmp_path / "forgotten/old.key").read_bytes())
    rotated.put("new")
    rotated.activate("new")
    async with storage(rotated) as named:
        admin = AdminCommand(metadata=site.metadata, storage=f"127.0.0.1:{named.port}")
        async with storage(forgotten):
            await until_running(2)
            assert await usage() == (1, True)
            assert "is still active" in (await admin.run("keys", "rewrap", "old")).err
        assert await usage() == (0, False)
        assert await usage(metadata=CLOSED_ADDRESS) == (1, None)

        far = pb.ServiceReplica(
            level=LATEST_LEVEL, service="storage", addresses=["127.0.0.1:1"], host="far"
        )
        far.name, far.state = "storage at 127.0.0.1:1", RUNNING
        request = pb.ReportProcessRequest(process_id=1, replica=far)
        await call_unary(RosterServiceStub(site.channel).ReportProcess, request)
        await until_running(2)
        assert await usage() == (1, None)


async def test_services_announce_their_start_and_their_stop(site, sql, tmp_path):
    def states():
        return dict(sql("SELECT service, state FROM process").fetchall())

    settings = StorageSettings(
        backend="filesystem", filesystem={"root": tmp_path}, metadata={"endpoints": site.metadata}
    )
    async with running_storage(settings):
        await eventually(lambda: states() == {"metadata": RUNNING, "storage": RUNNING})
    assert states()["storage"] == STOPPED


async def test_invalid_reports_are_refused(site):
    valid = {"service": "storage", "name": "n", "addresses": ["a:1"], "state": RUNNING}
    for wrong in ({"service": "\0"}, {"state": SILENT}, {"addresses": []}, {"host": "h" * 40_000}):
        request = pb.ReportProcessRequest(replica=valid | wrong)
        with pytest.raises(InvalidRequestError):
            await call_unary(RosterServiceStub(site.channel).ReportProcess, request)


async def test_a_stop_needs_no_metadata_service_and_no_roster():
    async with GrpcServer(GrpcServerSettings(), name="older") as older:
        for target in (older.address, CLOSED_ADDRESS):
            async with connect(target) as channel:
                context = presence.present(channel, "storage", CLOSED_ADDRESS, Peers())
                await context.__aenter__()
                assert await context.__aexit__(None, None, None) is False


async def test_a_server_on_all_interfaces_is_not_known_by_the_loopback():
    first, *others = await own_addresses("0.0.0.0:7100")
    assert not first.startswith(("127.", "0."))
    assert "127.0.0.1:7100" in others
