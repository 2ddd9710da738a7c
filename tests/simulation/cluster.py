"""The real services and brokers, each as a simulated process."""

import asyncio
import contextvars
import random
import shutil
from collections import Counter
from dataclasses import dataclass

from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster import id_claim
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_coordinator import app as coordinator
from aquifer_coordinator.adapters import ownership
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_core.ids import KafkaUuid
from aquifer_manager.adapters.links import runner
from aquifer_manager.app import Manager
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata import app as metadata
from aquifer_metadata.settings import MetadataSettings
from aquifer_storage import app as storage
from aquifer_storage.settings import StorageSettings

from simulation.machine import disks
from simulation.machine.bucket import Bucket, Store
from simulation.machine.database import Server
from simulation.machine.world import Process, world

# An idle second costs CPU time, so due work is noticed sooner and polls are rarer. Leases and deadlines have their defaults.
_MANAGER_TIMERS = {"task_interval_ms": 4000, "observe_interval_ms": 1000, "wal_interval_ms": 3000}
_METADATA_TIMERS = {"watch_poll_s": 2.0, "lease_check_interval_s": 1.0}
ownership._CHECKPOINT_S, runner._ROUND_S = 5.0, 4.0
_BROKER_TIMERS = {
    "log.retention.check.interval.ms": "2000",
    "log.cleaner.backoff.ms": "2000",
    "log.segment.delete.delay.ms": "1000",
    "group.initial.rebalance.delay.ms": "0",
}
# These upload at once, as on a store whose requests are free. The brokers with disks keep the default pace.
_STATELESS = {"broker.stateless": "true", "diskless.wal.puts.per.second": "1000"}
_ACLS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


@dataclass(frozen=True)
class Layout:
    """The numbers of brokers and coordinators. Three coordinators make three shards, and none make a cluster without a bucket."""

    disks: int
    stateless: int
    coordinators: int


LAYOUTS = {"disks": Layout(3, 0, 1), "stateless": Layout(0, 2, 3), "mixed": Layout(3, 1, 2)}
SOURCE = Layout(1, 0, 0)

_boots = Counter()
# The real function hashes inode numbers and the boot id of this machine.
id_claim.lock_id = lambda _: f"{world.running.host} {_boots[world.running.host]}"


class Cluster:
    """A cluster that starts a process again when it ends by itself, as a supervisor would."""

    def __init__(self, layout, store_faults=0.0):
        self.is_source = layout is SOURCE
        self.disks = [f"broker-{n}" for n in range(1, layout.disks + 1)]
        self.brokers = self.disks + [f"stateless-{n}" for n in range(1, layout.stateless + 1)]
        self.coordinators = [f"coordinator-{n}" for n in range(1, layout.coordinators + 1)]
        tiering = [] if self.is_source else ["storage", "manager"]
        self.services = ["metadata", *tiering, *self.coordinators]
        self.names = self.services + self.brokers
        self.hosts = {name: f"10.{self.is_source:d}.0.{n}" for n, name in enumerate(self.names, 1)}
        self.bucket = Bucket(random.Random(world.chance.random()))
        self.database = Server(world.root / f"postgres-{self.is_source:d}")
        self.processes, self.ready, self.stalled, self.failures = {}, set(), [], []
        self.down, self._store_faults = [], store_faults

    def address(self, name):
        return f"{self.hosts[name]}:{9092 if name in self.brokers else 7000}"

    def folder(self, name):
        return world.root / "disks" / f"{name}-of-{self.is_source:d}"

    def healthy_brokers(self):
        return [each for each in self.brokers if each in self.ready and each not in self.stalled]

    def configs(self, topic_name):
        """Returns a topic's configs from a broker's memory, with the internal ones that Kafka's API hides."""
        views = (self.processes[each].program.view for each in self.healthy_brokers())
        return next(
            (dict(topic.configs) for view in views if (topic := view.topic(topic_name))), {}
        )

    def isrs(self, topic_id):
        """Returns the in-sync replicas of each partition from a broker's memory, also for a topic in the trash."""
        views = (self.processes[each].program.view for each in self.healthy_brokers())
        topics = filter(None, (view.hosted_topic(KafkaUuid(topic_id.bytes)) for view in views))
        return next(([each.isr for each in topic.partitions] for topic in topics), [])

    async def begin(self):
        self.empty_database()
        for name in self.names:
            await self.start(name)

    def empty_database(self):
        self.database.restore(world.root.parent / "template")

    async def start(self, *names, patience_s=60):
        """Starts those that do not run, and waits a while until they are ready."""
        for name in names:
            if name not in self.processes:
                self._spawn(name)
        deadline_s = world.now_s + patience_s
        while not self.ready.issuperset(names) and world.now_s < deadline_s:
            await asyncio.sleep(0.05)

    def kill(self, *names):
        for name in names:
            self.ready.discard(name)
            if name in self.processes:
                self.processes.pop(name).kill()
                self.down.append(name)

    async def stop(self, *names):
        """Stops processes as SIGTERM does, and kills them after 30 s."""
        running = [self.processes[name] for name in names if name in self.ready]
        for process in running:
            process.is_wanted = False
            process.stopping.set()
        if running:
            await asyncio.wait([process.ended for process in running], timeout=30)
        self.kill(*names)

    def stall(self, name, peers):
        """Cuts a process off from some peers. Without any, it is frozen."""
        self.stalled.append(name)
        world.cuts.update(
            frozenset((self.hosts[name], self.hosts[each])) for each in peers if each != name
        )
        if not peers and name in self.processes:
            self.processes[name].pause()

    def end_stalls(self):
        world.heal()
        while self.stalled:
            if process := self.processes.get(self.stalled.pop()):
                process.resume()

    def cut_power(self, name):
        self.kill(name)
        _boots[self.hosts[name]] += 1
        if self.folder(name).exists():
            disks.cut_power(self.folder(name))

    def replace_disk(self, name):
        self.kill(name)
        _boots[self.hosts[name]] += 1
        shutil.rmtree(self.folder(name), ignore_errors=True)

    def _spawn(self, name):
        self.down = [each for each in self.down if each != name]
        label = f"source-{name}" if self.is_source else name
        process = self.processes[name] = Process(label, self.hosts[name])
        process.is_wanted, process.ended = True, asyncio.get_running_loop().create_future()
        process.main = process.create_task(self._live(name, process), context=contextvars.Context())
        process.ended.add_done_callback(lambda _: self._restart(name, process))

    def _restart(self, name, process):
        if process.is_wanted and self.processes.get(name) is process:
            self.kill(name)
            self._spawn(name)

    async def _live(self, name, process):
        try:
            async with self._program(name) as process.program:
                process.stopping = getattr(process.program, "stopping", asyncio.Event())
                self.ready.add(name)
                await process.stopping.wait()
        except Exception as error:
            self.failures.append((name, error))
            world.note(f"fails with {error!r}")
        self.ready.discard(name)
        await asyncio.sleep(2 * process.is_wanted)
        process.ended.set_result(None)

    def _program(self, name):
        if name in self.brokers:
            return BrokerNode(BrokerConfig.parse(self._properties(name)))
        grpc = {"listen": self.address(name), "probe_interval_s": 3.0}
        to_metadata = {"endpoints": self.address("metadata")}
        if name == "metadata":
            database = {"dsn": self.database.dsn, "auto_migrate": False}
            settings = MetadataSettings(grpc=grpc, database=database, cluster=_METADATA_TIMERS)
            return metadata.running_server(settings)
        if name == "storage":
            return storage.running_server(
                StorageSettings(grpc=grpc, metadata=to_metadata),
                open_store=lambda: Store(self.bucket, self._store_faults),
            )
        to_storage, defaults = {"endpoints": self.address("storage")}, ManagerSettings()
        if name in self.coordinators:
            settings = CoordinatorSettings(grpc=grpc, metadata=to_metadata, storage=to_storage)
            return coordinator.running_server(settings, has_lease_keeper=False)
        return Manager(
            ManagerSettings(
                grpc=grpc,
                data_dir=self.folder(name),
                metadata=defaults.metadata.model_copy(update=to_metadata),
                storage=defaults.storage.model_copy(update=to_storage),
                **_MANAGER_TIMERS,
            )
        )

    def _properties(self, name):
        properties = _BROKER_TIMERS | {
            **({"node.id": name[-1]} if name in self.disks else _STATELESS),
            "listeners": f"PLAINTEXT://{self.address(name)}",
            "log.dirs": str(self.folder(name)),
            "auto.create.topics.enable": "false",
            "aquifer.metadata.endpoints": self.address("metadata"),
        }
        if self.is_source:
            return properties | _ACLS
        return properties | {
            "remote.log.storage.enable": "true",
            "remote.log.storage.manager.class.name": "aquifer_client.GrpcRemoteStorageManager",
            "remote.log.storage.endpoints": self.address("storage"),
            "remote.log.metadata.manager.class.name": "aquifer_client.GrpcRemoteLogMetadataManager",
            "remote.log.metadata.endpoints": self.address("metadata"),
            "aquifer.manager.endpoints": self.address("manager"),
            "aquifer.broker.log.service.listener": f"{self.hosts[name]}:7400",
        }
