"""`aquifer status` names a store or database that hangs, and does not wait for it."""

import asyncio
import threading
from types import SimpleNamespace

import pytest
from aquifer_admin.health.reader import read_health
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_broker.read_replica.store_outage import store_outage
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.app import running_server
from aquifer_storage.settings import StorageSettings
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

QUICK = GrpcServerSettings(drain_grace_s=0, probe_interval_s=0.05, probe_deadline_s=0.3)


@pytest.fixture
def mounted(monkeypatch):
    """While `reads` or `writes` is clear, a store in a folder called `hanging` blocks their
    threads, as a lost mount does.
    """
    events = SimpleNamespace(reads=threading.Event(), writes=threading.Event())
    request = FilesystemObjectStore.request

    async def blocking(self, operation, key, call, sent_bytes=0):
        def wait_and_call():
            if "hanging" in self._temporary.parts:
                (events.writes if operation == "put_object" else events.reads).wait()
            return call()

        return await request(self, operation, key, wait_and_call, sent_bytes)

    monkeypatch.setattr(FilesystemObjectStore, "request", blocking)
    events.reads.set()
    events.writes.set()
    yield events
    events.reads.set()
    events.writes.set()


async def test_a_store_that_hangs_is_named_instead_of_its_service(tmp_path, metadata_dsn, mounted):
    settings = StorageSettings(
        backend="filesystem", filesystem={"root": tmp_path / "hanging"}, grpc=QUICK
    )
    async with (
        ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster,
        running_server(settings) as storage,
        connect(address := f"127.0.0.1:{storage.port}") as channel,
    ):
        await cluster.start_coordinator()
        await cluster.start_stateless()
        await cluster.json("aquifer topics create t --diskless-mode coordinator")
        await cluster.until_errors()

        async def errors(*replicas):
            # A call that waited for its deadline would outlast the test.
            options = ConnectionOptions(
                metadata=(cluster.address("metadata"),),
                manager=(cluster.address("manager"),),
                storage=replicas,
                timeout_s=3600,
            )
            async with Session(options) as session:
                return [item for item in (await read_health(session)).findings if item.is_error]

        mounted.reads.clear()
        try:
            outage, *unchecked = await errors(address)
            assert (outage.code, outage.subject) == ("service_down", "object store")
            assert "it does not answer" in outage.cause
            assert unchecked
            assert all("the object store does not answer" in item.text for item in unchecked)

            [outage] = await errors(address, cluster.address("storage"))
            assert "another replica serves" in outage.remedy
            assert "object store" in (await store_outage("broker 1", [channel])).cause
        finally:
            mounted.reads.set()
        await eventually(lambda: storage.ready)

        async def names_only_writes():
            [outage] = await errors(cluster.address("storage"), address)
            assert (outage.code, outage.subject) == ("service_down", "object store")
            assert "does not answer writes" in outage.cause
            assert "diskless writes wait" in outage.remedy
            return storage.ready

        async def is_over():
            return not await errors(cluster.address("storage"), address)

        mounted.writes.clear()
        check = asyncio.create_task(cluster.run(f"aquifer store check --storage {address}"))
        try:
            await eventually(names_only_writes)
        finally:
            mounted.writes.set()
            await check
        await eventually(is_over)
