"""A rolling upgrade from the previous release, under load and in the order of docs/install/upgrading.md, loses nothing.

The cluster level rises only after the last process. The previous release is built under build/.
"""

import asyncio
import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import psutil
import pytest
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.errors import AquiferError
from aquifer_core.upgrade import previous_release
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_rpc.channel import connect
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.programs import run_program
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.stack import STATELESS, Stack
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.apache_kafka.cluster import KafkaSuite, KafkaTopic, in_a_loop, kafka_stack_settings
from fixtures.clients.kafka_traffic import assert_same, consume, produce, records_of
from fixtures.clients.steady_traffic import SteadyTraffic
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.deployment.main_job import aquifer_command, succeed
from fixtures.deployment.members import ROOT
from fixtures.deployment.previous_release import PREVIOUS_COMMIT
from fixtures.manager.segments import Segment, batch
from fixtures.polling import eventually
from fixtures.stack.suite import RunningSuite, assert_nothing_unforeseen, quick_settings
from fixtures.stack.tiered_topic import TieredTopic
from history.apache.releases import released_plugin
from matrix.clients import ZONE
from matrix.cluster import COORDINATED
from matrix.fleet import running_fleet
from matrix.libraries import current_libraries, records_only
from matrix.report import errors, stalls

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

    def __init__(self, settings, released, *, is_upgraded=False):
        super().__init__(settings, traced=False)
        self._released, self._is_upgraded = released, is_upgraded
        self._current = {}

    async def migrate(self):
        dsn = f"AQUIFER_METADATA_DATABASE__DSN={self.stack.postgres.dsn}"
        await succeed(("env", dsn, sys.executable, "-m", "aquifer_metadata", "migrate"))

    async def upgrade(self, name):
        assert Path(psutil.Process(self.pid(name)).cmdline()[0]).is_relative_to(self._released)
        async with self.stopped(name):
            self.stack.supervisor.child(name).spec = self._current[name]
        assert psutil.Process(self.pid(name)).cmdline()[0] == sys.executable

    def aquifer(self, *words):
        """Returns the argv of a command. Apache Kafka needs no manager."""
        stack = self.stack
        return aquifer_command(
            lambda name: stack.address(name) if stack.runs(name) else CLOSED_ADDRESS
        )(*words)

    async def status(self):
        """Returns what `aquifer status` says, whether or not it fails."""
        argv = self.aquifer("status", "--json")
        return json.loads((await run_program(argv, timeout_s=DEADLINE_S, errors_apart=True)).output)

    async def check_level(self, behind):
        """Waits until `status` names so many processes as older. The level is the previous one while there is any."""

        async def level():
            found = (await self.status())["cluster_level"]
            return found if found and len(found["behind"]) == behind else None

        found = await eventually(level, interval_s=1)
        assert found["level"] == (previous_release.LEVEL if behind else LATEST_LEVEL)

    async def check_healthy(self):
        async def is_healthy():
            status = await self.status()
            assert status["ok"], status["errors"]
            return True

        await eventually(is_healthy, 120, 2)
        assert not [each.name for each in self.stack.supervisor.status() if each.restarts]

    async def check_outdated(self):
        findings = (await self.status())["findings"]
        assert "process_outdated" in {finding["code"] for finding in findings}

    def downgraded_log(self, name):
        return self._settings.data_dir / f"{name}-downgraded.log"

    @asynccontextmanager
    async def downgraded(self, name):
        """Runs the previous release in place of a process, without waiting for it to be ready, and
        yields that process.
        """
        spec = self._as_released(self._current[name])
        log = self.downgraded_log(name)
        async with self.stopped(name):
            with log.open("wb") as output:
                process = await asyncio.create_subprocess_exec(
                    *spec.argv, env=os.environ | spec.env, stdout=output, stderr=output
                )
            try:
                await eventually(
                    lambda: "supports only cluster level 1" in log.read_text(), DEADLINE_S
                )
                yield process
            finally:
                if process.returncode is None:
                    process.terminate()
                await process.wait()

    async def _live(self):
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        self.stack = stack = Stack(self._settings)
        for process in stack.supervisor.status():
            self._current[process.name] = stack.supervisor.child(process.name).spec
        self._add_replica("metadata")
        self._add_replica("storage")
        ours = () if self._is_upgraded else (*SERVICES, *stack.coordinators, *BROKER_NAMES)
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
        for file in self._settings.data_dir.rglob("*-[0-9].properties"):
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


class UpgradingKafka(UpgradingSuite, KafkaSuite):
    async def replace_jar(self, name, jar):
        async with self.stopped(name):
            [file] = self._settings.data_dir.rglob(f"{name}.properties")
            file.write_text(re.sub(r"(?<=manager.class.path=).*", str(jar), file.read_text()))


@pytest.fixture(scope="module")
def released():
    """A checkout of the previous release with its .venv."""
    folder = ROOT / "build" / f"released-{PREVIOUS_COMMIT}"
    if not (folder / ".venv/installed").exists():
        folder.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output(["git", "archive", PREVIOUS_COMMIT], cwd=ROOT)
        subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
        subprocess.run(["make", "setup"], cwd=folder, check=True)
    return folder


def running(suite):
    suite.start()
    yield suite
    suite.stop()


def node_settings(data_dir, **more):
    settings = quick_settings(
        data_dir,
        brokers=len(BROKERS),
        manager={
            "AQUIFER_MANAGER_TASK_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_OBSERVE_INTERVAL_MS": "1000",
        },
        broker={"log.retention.check.interval.ms": "1000"},
    )
    return replace(settings, **more)


@pytest.fixture
def with_disks(tmp_path, released):
    yield from running(UpgradingSuite(node_settings(tmp_path), released))


@pytest.fixture
def upgraded(tmp_path, released):
    settings = quick_settings(tmp_path, manager={"AQUIFER_MANAGER_WAL_INTERVAL_MS": "500"})
    yield from running(UpgradingSuite(settings, released, is_upgraded=True))


@pytest.fixture
def stateless(tmp_path, released):
    """Two of the brokers are in the clients' zone. Three coordinators get a shard each."""
    racks = {1: "a", 2: ZONE, 3: ZONE}
    brokers = {number: {**STATELESS, "broker.rack": rack} for number, rack in racks.items()}
    settings = node_settings(tmp_path, coordinators=3, broker_overrides=brokers)
    yield from running(UpgradingSuite(settings, released))


@pytest.fixture
def beside_kafka(tmp_path, released, kafka_installation):
    jar = in_a_loop(partial(released_plugin, PREVIOUS_COMMIT))
    settings = kafka_stack_settings(tmp_path, kafka_installation, jar, brokers=2)
    yield from running(UpgradingKafka(settings, released))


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


async def upgrade_under_load(cluster, topics, steps):
    """Takes the steps, each of which upgrades one process, and checks the topics' records and a group's offset."""
    offset = partial(asyncio.to_thread, group_offset, cluster.bootstrap, topics[0].name)
    with ExitStack() as started:
        load = [
            started.enter_context(SteadyTraffic(cluster.bootstrap, t.name, **PACE)) for t in topics
        ]
        await asyncio.gather(*map(wait_for_progress, topics, load, strict=True))
        for number, step in enumerate([cluster.migrate, *steps]):
            await eventually(partial(offset, commit=number + 1), DEADLINE_S)
            await step()
            await asyncio.gather(*map(wait_for_progress, topics, load, strict=True))
            assert await eventually(offset, DEADLINE_S) == number + 1
            if number:
                await cluster.check_level(behind=len(steps) - number)

    for topic, traffic in zip(topics, load, strict=True):
        acked = traffic.acked
        assert [record.offset for record in acked] == list(range(len(acked)))
        assert (await topic.offsets()).end == len(acked)
        assert_same(
            await asyncio.to_thread(consume, cluster.bootstrap, topic.name, len(acked)), acked
        )
        await succeed(cluster.aquifer("segments", "verify", "--topic", topic.name))
    await cluster.check_healthy()


async def test_brokers_with_disks(with_disks):
    cluster = with_disks
    topics = [TieredTopic(cluster, f"on-broker-{number}", 1) for number in BROKERS]
    for number, topic in zip(BROKERS, topics, strict=True):
        await topic.create(TOPIC_CONFIG, leaders=[number])
    order = (*SERVICES, *cluster.stack.coordinators, *BROKER_NAMES)

    await upgrade_under_load(cluster, topics, [partial(cluster.upgrade, name) for name in order])

    for topic in topics:
        await topic.until_cold()
        await succeed(cluster.aquifer("scrub", topic.name))
    assert_nothing_unforeseen(cluster, ("Traceback", "[critical"))
    async with cluster.downgraded("broker-3") as broker:
        assert await asyncio.wait_for(broker.wait(), DEADLINE_S) != 0
    await cluster.check_healthy()


async def test_an_outdated_storage_service_changes_nothing(upgraded):
    cluster, topic = upgraded, TieredTopic(upgraded, "tiered", 1)
    await topic.create(TOPIC_CONFIG)
    await asyncio.to_thread(produce, cluster.bootstrap, topic.name, records_of(600))
    await topic.until_cold()
    stored, new = (await topic.segments())[0], Segment(tip=topic.tip(), batches=[batch(600)])

    async with cluster.downgraded("storage"), cluster.storage_role() as storage:
        await cluster.check_outdated()
        before = await asyncio.to_thread(cluster.stack.object_sizes, topic.name)
        with pytest.raises(AquiferError, match="supports only cluster level 1"):
            await storage.copy_log_segment_data(new.metadata(), new.data())
        with pytest.raises(AquiferError, match="supports only cluster level 1"):
            await storage.delete_log_segment_data(stored)
        assert before
        assert await asyncio.to_thread(cluster.stack.object_sizes, topic.name) == before
    await cluster.check_healthy()


async def test_an_outdated_manager_releases_no_wal_file(upgraded):
    cluster, topic = upgraded, TieredTopic(upgraded, "diskless", 1)
    wal_keys = partial(asyncio.to_thread, cluster.stack.wal_keys)
    write = partial(asyncio.to_thread, produce, cluster.bootstrap, topic.name)

    def refused_reports():
        return cluster.downgraded_log("manager").read_text().count("wal_reports_failed")

    async def are_deleted():
        return first_files.isdisjoint(await wal_keys())

    await topic.create(TOPIC_CONFIG | {"diskless.enable": "true", "diskless.mode": "leader"})
    acked = await write(records_of(40))
    first_files = set(await wal_keys())
    assert first_files

    async with cluster.downgraded("manager"):
        await cluster.check_outdated()
        acked += await write(records_of(600, seed=1))
        await topic.until_cold()
        before = refused_reports()
        await eventually(lambda: refused_reports() > before + 2, DEADLINE_S, 0.5)
        assert first_files <= set(await wal_keys())

    await eventually(are_deleted, DEADLINE_S, 0.5)
    assert_same(await asyncio.to_thread(consume, cluster.bootstrap, topic.name, len(acked)), acked)
    await cluster.check_healthy()


async def test_beside_apache_kafka(beside_kafka, kafka_plugin):
    cluster = beside_kafka
    topic = KafkaTopic(cluster, "tiered", 1)
    await topic.create_on(TOPIC_CONFIG | {"segment.bytes": str(1 << 20)}, [[2, 1]])
    services = [each.name for each in cluster.stack.supervisor.status() if each.name in SERVICES]
    steps = [partial(cluster.upgrade, name) for name in sorted(services, key=SERVICES.index)]
    steps += [partial(cluster.replace_jar, f"kafka-{number}", kafka_plugin) for number in (2, 1)]

    await upgrade_under_load(cluster, [topic], steps)


async def test_stateless_brokers(stateless):
    """An idempotent producer shows duplicates; the fleet adds zones, groups and transactions."""
    cluster, stack = stateless, stateless.stack
    config = COORDINATED | {"segment.bytes": TOPIC_CONFIG["segment.bytes"]}
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    await create(admin, "steady", 3, config)
    assert len((await journal_of(stack)).shards) > 1
    libraries = [
        records_only(each)
        for each in await current_libraries()
        if each.name in ("java-4", "librdkafka")
    ]
    order = (*SERVICES, *stack.coordinators, *BROKER_NAMES)
    steps = {"migrate": cluster.migrate} | {name: partial(cluster.upgrade, name) for name in order}
    logs = stack.settings.data_dir / "logs"
    async with running_fleet(libraries, cluster.bootstrap, logs, topic_config=config) as fleet:
        with SteadyTraffic(cluster.bootstrap, "steady", **PACE) as traffic:
            for number, (name, step) in enumerate(steps.items()):
                await fleet.go_through(name, step)
                await eventually(partial(traffic.has_gone_on, traffic.progress()), DEADLINE_S, 0.5)
                if number:
                    await cluster.check_level(behind=len(order) - number)
        assert not await fleet.lost_records(cluster.bootstrap)
    assert not stalls(fleet.outcomes) + errors(fleet.outcomes)

    acked = traffic.acked
    assert [record.offset for record in acked] == list(range(len(acked)))
    assert_same(await asyncio.to_thread(consume, cluster.bootstrap, "steady", len(acked)), acked)
    assert any("steady" in key for key in stack.object_sizes()), "nothing was tiered"
    await succeed(cluster.aquifer("segments", "verify", "--topic", "steady"))
    await cluster.check_healthy()
    assert_nothing_unforeseen(cluster, ("Traceback", "[critical"))
