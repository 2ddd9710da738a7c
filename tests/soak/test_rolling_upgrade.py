"""Rolling upgrades under load, in the order of docs/install/upgrading.md, lose nothing.

The releases are built under build/, unless AQUIFER_TEST_RELEASED_CHECKOUT names a checkout of 0.1.0 with its .venv.
"""

import asyncio
import itertools
import os
import re
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import psutil
import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_rpc.channel import connect
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.stack import STATELESS, Stack
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import assert_same, consume
from fixtures.clients.steady_traffic import SteadyTraffic
from fixtures.deployment.main_job import aquifer_command, succeed
from fixtures.deployment.members import ROOT
from fixtures.metadata.cluster_calls import snapshot
from fixtures.polling import eventually
from fixtures.stack.suite import RunningSuite, assert_nothing_unforeseen, quick_settings
from fixtures.stack.tiered_topic import TieredTopic
from matrix.clients import ZONE
from matrix.cluster import COORDINATED
from matrix.fleet import running_fleet
from matrix.libraries import current_libraries, records_only
from matrix.report import errors, stalls

RELEASE_0_1, RELEASE_0_3, RELEASE_0_4 = "c2cb63b", "6c16e058", "aaded036"
BROKERS = (1, 2, 3)
SERVICES = ("metadata", "metadata-2", "storage", "storage-2", "manager")
BROKER_NAMES = tuple(f"broker-{n}" for n in BROKERS)
DEADLINE_S = 240
PACE = {"record_pause_s": 0.04, "pass_pause_s": 3.0}
TOPIC_CONFIG = {
    "remote.storage.enable": "true",
    "segment.bytes": str(256 * 1024),
    "local.retention.bytes": "1",
    "retention.ms": "-1",
}

pytestmark = pytest.mark.timeout(3600)


class UpgradingSuite(RunningSuite):
    """Starts on the released code. Storage and metadata have two replicas, so both versions serve at once."""

    def __init__(self, settings, released):
        super().__init__(settings, traced=False)
        self._released = released
        self._current = {}

    async def migrate(self):
        dsn = f"AQUIFER_METADATA_DATABASE__DSN={self.stack.postgres.dsn}"
        await succeed(("env", dsn, sys.executable, "-m", "aquifer_metadata", "migrate"))

    async def upgrade(self, name):
        assert Path(psutil.Process(self.pid(name)).cmdline()[0]).is_relative_to(self._released)
        async with self.stopped(name):
            self.stack.supervisor.child(name).spec = self._current[name]
        assert psutil.Process(self.pid(name)).cmdline()[0] == sys.executable

    async def _live(self):
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        self.stack = stack = Stack(self._settings)
        for process in stack.supervisor.status():
            self._current[process.name] = stack.supervisor.child(process.name).spec
        self._add_replica("metadata")
        self._add_replica("storage")
        ours = (*SERVICES, *stack.coordinators, *BROKER_NAMES)
        specs = [self._as_released(s) if s.name in ours else s for s in self._current.values()]
        stack.supervisor = Supervisor(specs, data_dir=self._settings.data_dir)
        async with stack:
            self._started.set()
            await self._stop.wait()

    def _add_replica(self, service):
        port = hold_port()
        first, second = self.stack.address(service), f"{LOOPBACK}:{port.number}"
        both = f"{first},{second}"
        original = self._current[service]
        for name, spec in self._current.items():
            if name != service:
                self._current[name] = replace(
                    spec, env={k: v.replace(first, both) for k, v in spec.env.items()}
                )
        for file in self._settings.data_dir.glob("broker-*.properties"):
            file.write_text(file.read_text().replace(first, both))
        self._current[f"{service}-2"] = replace(
            original,
            name=f"{service}-2",
            env={key: value.replace(first, second) for key, value in original.env.items()},
            ports=(port,),
            readiness=partial(grpc_serving, second),
        )

    def _as_released(self, spec):
        """A released service rejects variables that were added later."""
        reference = "".join(map(Path.read_text, self._released.glob("docs/reference/*.md")))
        known = set(re.findall(r"AQUIFER_\w+", reference))
        return replace(
            spec,
            argv=(str(self._released / ".venv/bin/python"), *spec.argv[1:]),
            env={key: value for key, value in spec.env.items() if key in known},
            ready_timeout_s=DEADLINE_S,
        )


def checkout_of(release):
    if release == RELEASE_0_1 and (given := os.environ.get("AQUIFER_TEST_RELEASED_CHECKOUT")):
        return Path(given).resolve()
    folder = ROOT / "build" / f"released-{release}"
    if not (folder / ".venv/installed").exists():
        folder.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output(["git", "archive", release], cwd=ROOT)
        subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
        subprocess.run(["make", "setup"], cwd=folder, check=True)
    return folder


def upgrading(release, data_dir, **more):
    settings = quick_settings(
        data_dir,
        brokers=len(BROKERS),
        manager={
            "AQUIFER_MANAGER_TASK_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_OBSERVE_INTERVAL_MS": "1000",
        },
        broker={"log.retention.check.interval.ms": "1000"},
    )
    suite = UpgradingSuite(replace(settings, **more), checkout_of(release))
    suite.start()
    yield suite
    suite.stop()


@pytest.fixture(params=[RELEASE_0_1, RELEASE_0_4])
def cluster(request, tmp_path):
    yield from upgrading(request.param, tmp_path)


@pytest.fixture(params=[RELEASE_0_3, RELEASE_0_4])
def coordinated(request, tmp_path):
    """A broker with a disk, and two stateless ones in the clients' zone. Three coordinators justify a shard each."""
    stateless = {**STATELESS, "broker.rack": ZONE}
    brokers = {1: {"broker.rack": "a"}, 2: stateless, 3: stateless}
    yield from upgrading(request.param, tmp_path, coordinators=4, broker_overrides=brokers)


async def wait_for_progress(topic, traffic):
    """Wait until new records are acknowledged and tiered, and the whole log has been read again."""
    before = traffic.progress()

    async def advanced():
        return traffic.has_gone_on(before) and (await topic.offsets()).local_start > before[0]

    await eventually(advanced, DEADLINE_S, 0.5)


def group_offset(bootstrap, topic, commit=None):
    with Consumer({"bootstrap.servers": bootstrap, "group.id": "kept", "log_level": 0}) as consumer:
        if commit is not None:
            consumer.commit(offsets=[TopicPartition(topic, 0, commit)], asynchronous=False)
        return consumer.committed([TopicPartition(topic, 0)], DEADLINE_S)[0].offset


async def create(admin, name, partitions, config):
    await asyncio.wrap_future(
        admin.create_topics([NewTopic(name, partitions, config=config)])[name]
    )
    return name


async def journal_of(stack):
    async with connect(stack.address("metadata")) as channel:
        return await GrpcJournalStore(channel).describe()


async def test_nothing_is_lost_duplicated_or_changed(cluster):
    topics = [TieredTopic(cluster, f"on-broker-{number}", 1) for number in BROKERS]
    for number, topic in zip(BROKERS, topics, strict=True):
        await topic.create(TOPIC_CONFIG, leaders=[number])
    offset = partial(asyncio.to_thread, group_offset, cluster.bootstrap, topics[0].name)
    order = (*SERVICES, *BROKER_NAMES)
    steps = [cluster.migrate, *(partial(cluster.upgrade, name) for name in order)]
    with ExitStack() as running:
        load = [
            running.enter_context(SteadyTraffic(cluster.bootstrap, t.name, **PACE)) for t in topics
        ]
        await asyncio.gather(*map(wait_for_progress, topics, load))
        for number, step in enumerate(steps, start=1):
            await eventually(partial(offset, commit=number), DEADLINE_S)
            await step()
            await asyncio.gather(*map(wait_for_progress, topics, load))
            assert await eventually(offset, DEADLINE_S) == number

    aquifer = aquifer_command(cluster.stack.address)
    for topic, traffic in zip(topics, load, strict=True):
        acked = traffic.acked
        assert [record.offset for record in acked] == list(range(len(acked)))
        assert (await topic.until_cold()).end == len(acked)
        assert_same(
            await asyncio.to_thread(consume, cluster.bootstrap, topic.name, len(acked)), acked
        )
        await succeed(aquifer("segments", "verify", "--topic", topic.name))
        await succeed(aquifer("scrub", topic.name))
    assert not [each.name for each in cluster.stack.supervisor.status() if each.restarts]
    assert_nothing_unforeseen(cluster, ("Traceback", "[critical"))


async def serve_second_shard_beside(cluster, older):
    """An older coordinator that comes back gets no shard, even while no other runs."""
    stack = cluster.stack
    async with connect(stack.address("metadata")) as channel:
        topics = (await snapshot(ClusterMetadataServiceStub(channel))).snapshot.topics
    name = next(topic.name for topic in topics if topic.partitions[0].shard)
    with SteadyTraffic(cluster.bootstrap, name, **PACE) as traffic:
        await eventually(partial(traffic.has_gone_on, (0, 0)), DEADLINE_S, 0.5)
        async with AsyncExitStack() as stopped:
            for other in set(stack.coordinators) - {older}:
                await stopped.enter_async_context(cluster.stopped(other))

            def refusals():
                return cluster.log_text(older).count("several shards; upgrade it")

            async def has_no_owner():
                return not any(shard.owner for shard in (await journal_of(stack)).shards)

            # A coordinator that stops while it acquires a shard leaves that lease to expire.
            await eventually(has_no_owner, DEADLINE_S, 0.5)
            before = refusals()
            await eventually(lambda: refusals() > before + 1, DEADLINE_S, 0.5)
            assert await has_no_owner()
        await eventually(partial(traffic.has_gone_on, traffic.progress()), DEADLINE_S, 0.5)
    assert [record.offset for record in traffic.acked] == list(range(len(traffic.acked)))


async def test_coordinated_topics_are_served_throughout(coordinated):
    """An idempotent producer shows duplicates; the fleet adds zones, groups and transactions."""
    cluster, stack = coordinated, coordinated.stack
    config = COORDINATED | {"segment.bytes": TOPIC_CONFIG["segment.bytes"]}
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    await create(admin, "steady", 1, config)
    names = map("further-{}".format, itertools.count())

    async def shards_after_a_new_topic():
        await eventually(lambda: create(admin, next(names), 1, config), DEADLINE_S, 1)
        return len((await journal_of(stack)).shards)

    libraries = [
        records_only(each)
        for each in await current_libraries()
        if each.name in ("java-4", "librdkafka")
    ]
    active = await eventually(stack.active_coordinator, DEADLINE_S)
    forgotten, *standby_first = sorted(stack.coordinators, key=lambda name: name == active)
    order = (*SERVICES, *standby_first, *BROKER_NAMES)
    steps = {"migrate": cluster.migrate} | {name: partial(cluster.upgrade, name) for name in order}
    logs = stack.settings.data_dir / "logs"
    async with running_fleet(libraries, cluster.bootstrap, logs, topic_config=config) as fleet:
        with SteadyTraffic(cluster.bootstrap, "steady", **PACE) as traffic:
            for name, step in steps.items():
                await fleet.go_through(name, step)
                await eventually(partial(traffic.has_gone_on, traffic.progress()), DEADLINE_S, 0.5)
                assert await shards_after_a_new_topic() == 1, f"after {name}"
        assert not await fleet.lost_records(cluster.bootstrap)
    assert not stalls(fleet.outcomes) + errors(fleet.outcomes)

    async def is_sharded():
        return await shards_after_a_new_topic() > 1

    async with cluster.stopped(forgotten):
        await eventually(is_sharded, DEADLINE_S, 5)
    await serve_second_shard_beside(cluster, forgotten)

    acked = traffic.acked
    assert [record.offset for record in acked] == list(range(len(acked)))
    assert_same(await asyncio.to_thread(consume, cluster.bootstrap, "steady", len(acked)), acked)
    assert any("steady" in key for key in stack.object_sizes()), "nothing was tiered"
    await succeed(aquifer_command(stack.address)("segments", "verify", "--topic", "steady"))
    assert not [each.name for each in stack.supervisor.status() if each.restarts]
    assert_nothing_unforeseen(cluster, ("Traceback", "[critical"))
