"""The real services and brokers, each as a simulated process."""

import asyncio
import contextvars
import random
import shutil
from collections import Counter
from dataclasses import dataclass, replace

from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster import id_claim
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_coordinator import app as coordinator
from aquifer_coordinator.adapters import ownership
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_manager.adapters.links import runner
from aquifer_manager.app import Manager
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata import app as metadata
from aquifer_metadata.settings import MetadataSettings
from aquifer_storage import app as storage
from aquifer_storage.settings import StorageSettings

from simulation.cuts.topology import role_of, zone_of
from simulation.machine import disks, limits
from simulation.machine.bucket import Bucket, Store
from simulation.machine.database import Server
from simulation.machine.world import Process, world

# An idle second costs CPU time, so due work is noticed sooner and polls are rarer. Leases and
# deadlines have their defaults.
_MANAGER_TIMERS = {
    "task_interval_ms": 4000,
    "observe_interval_ms": 1000,
    "wal_interval_ms": 3000,
    "wal_scan_interval_ms": 20_000,
}
METADATA_TIMERS = {"watch_poll_s": 2.0, "lease_check_interval_s": 1.0}
ownership._CHECKPOINT_S, runner._ROUND_S = 5.0, 4.0
_SWEEPING = {"sweep_objects_interval_s": 15}
_BROKER_TIMERS = {
    "log.retention.check.interval.ms": "2000",
    "log.cleaner.backoff.ms": "2000",
    "log.segment.delete.delay.ms": "1000",
    "group.initial.rebalance.delay.ms": "0",
}
# These upload at once, as on a store whose requests are free. The brokers with disks keep the default pace.
_STATELESS = {"broker.stateless": "true", "diskless.wal.puts.per.second": "1000"}
# Leadership returns after a cut, so that the next one meets a leader again.
_REBALANCING = {"leader.imbalance.check.interval.seconds": "3"}
_ACLS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


@dataclass(frozen=True)
class Layout:
    """The numbers of brokers and coordinators.

    Three coordinators make three shards, and none make a cluster without a bucket.

    Attributes:
        has_zones: There are two of each service, and the nth process of each role is in the nth
            zone.
        has_names: Callers know the replicas of a service by one DNS name.
        is_durable: The operator has stated that the database survives, so fewer acknowledgements
            wait for the bucket.
    """

    disks: int
    stateless: int
    coordinators: int
    has_zones: bool = False
    has_names: bool = False
    is_durable: bool = False


LAYOUTS = {"disks": Layout(3, 0, 1), "stateless": Layout(0, 2, 3), "mixed": Layout(3, 1, 2)}
LAYOUTS |= {
    f"{name}+{kind}": replace(layout, coordinators=2, has_zones=True, has_names=kind == "dns")
    for name, layout in LAYOUTS.items()
    for kind in ("zones", "dns")
}
LAYOUTS["sharded"] = Layout(3, 0, 3)
LAYOUTS |= {
    f"{name}+durable": replace(LAYOUTS[name], is_durable=True) for name in ("disks", "stateless")
}
SOURCE = Layout(1, 0, 0)

_boots = Counter()
# The real function hashes inode numbers and the boot id of this machine.
id_claim.lock_id = lambda _: f"{world.running.host} {_boots[world.running.host]}"


class Cluster:
    """A cluster that starts a process again when it ends by itself, as a supervisor would."""

    def __init__(self, layout, store_faults=0.0, database="postgres"):
        self.layout, self.is_source = layout, layout is SOURCE
        self.disks = [f"broker-{n}" for n in range(1, layout.disks + 1)]
        self.brokers = self.disks + [f"stateless-{n}" for n in range(1, layout.stateless + 1)]
        self.coordinators = [f"coordinator-{n}" for n in range(1, layout.coordinators + 1)]
        tiering = [] if self.is_source else ["storage", "manager"]
        roles, suffixes = ["metadata", *tiering], ("-1", "-2") if layout.has_zones else ("",)
        self.services = [role + each for role in roles for each in suffixes] + self.coordinators
        self.names = self.services + self.brokers
        self.hosts = {name: f"10.{self.is_source:d}.0.{n}" for n, name in enumerate(self.names, 1)}
        self.bucket = Bucket(random.Random(world.chance.random()))
        self.database = Server(world.root / f"{database}-{self.is_source:d}")
        self.processes, self.ready, self.stalled, self.failures = {}, set(), [], []
        self.down, self._store_faults = [], store_faults
        self.options = {"metadata": {}, "storage": {}, "manager": {}}
        """Further settings of those services, or of a broker."""
        self.stand_ins = {}
        """By broker, the directory on which it runs in place of its disk."""
        for role in roles if layout.has_names else ():
            world.names[f"{role}.test"] = [self.hosts[role + each] for each in suffixes]

    def endpoints(self, role):
        """Returns what the callers of a service are given."""
        if self.layout.has_names:
            return f"{role}.test:7000"
        return ",".join(self.address(each) for each in self.services if role_of(each) == role)

    def address(self, name):
        return f"{self.hosts[name]}:{9092 if name in self.brokers else 7000}"

    def folder(self, name):
        return world.root / "disks" / f"{name}-of-{self.is_source:d}"

    def folders(self, name):
        """Returns a process's disk, and then the directory that stands in for it, if any."""
        return [self.folder(name), *filter(None, [self.stand_ins.get(name)])]

    def healthy_brokers(self):
        return [each for each in self.brokers if each in self.ready and each not in self.stalled]

    def configs(self, topic_name):
        """Returns a topic's configs from a broker's memory, with the internal ones that Kafka's API hides."""
        views = (self.processes[each].program.view for each in self.healthy_brokers())
        return next(
            (dict(topic.configs) for view in views if (topic := view.topic(topic_name))), {}
        )

    def has_failed_disk(self, name):
        if name not in self.disks or name not in self.ready:
            return False
        return "log_dir_offline" in self.processes[name].logged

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
        pairs = [(self.hosts[name], self.hosts[each]) for each in peers if each != name]
        world.cut([*pairs, *(each[::-1] for each in pairs)])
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
        if (folder := self.folders(name)[-1]).exists():
            disks.cut_power(folder)

    def replace_disk(self, name):
        self.kill(name)
        _boots[self.hosts[name]] += 1
        for folder in self.folders(name):
            shutil.rmtree(folder, ignore_errors=True)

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
            if process.host not in limits.free_shares | limits.file_limits:
                self.failures.append((name, error))
            world.note(f"fails with {error!r}")
        self.ready.discard(name)
        await asyncio.sleep(2 * process.is_wanted)
        process.ended.set_result(None)

    def _program(self, name):
        if name in self.brokers:
            return BrokerNode(BrokerConfig.parse(self._properties(name)))
        common, timers = {"grpc": {"listen": self.address(name)}}, METADATA_TIMERS
        if self.layout.has_zones:  # Pauses are measured there, and depend on these timers.
            common["zone"], timers = zone_of(name), {}
        else:
            common["grpc"]["probe_interval_s"] = 3.0
        to_metadata = {"endpoints": self.endpoints("metadata")}
        if role_of(name) == "metadata":
            database = {
                "dsn": self.database.dsn,
                "auto_migrate": False,
                "durable": self.layout.is_durable,
            }
            settings = MetadataSettings(
                **common, database=database, **{"cluster": timers} | self.options["metadata"]
            )
            return metadata.running_server(settings)
        if role_of(name) == "storage":
            return storage.running_server(
                StorageSettings(
                    **common,
                    **{"metadata": to_metadata} | self.options["storage"],
                    copying=_SWEEPING,
                ),
                open_store=lambda: Store(self.bucket, self._store_faults),
            )
        to_storage, defaults = {"endpoints": self.endpoints("storage")}, ManagerSettings()
        if name in self.coordinators:
            settings = CoordinatorSettings(**common, metadata=to_metadata, storage=to_storage)
            return coordinator.running_server(settings, has_lease_keeper=False)
        return Manager(
            ManagerSettings(
                **common,
                data_dir=self.folder(name),
                metadata=defaults.metadata.model_copy(update=to_metadata),
                storage=defaults.storage.model_copy(update=to_storage),
                **_MANAGER_TIMERS | self.options["manager"],
            )
        )

    def _properties(self, name):
        properties = _BROKER_TIMERS | {
            **({"node.id": name[-1]} if name in self.disks else _STATELESS),
            **({"broker.rack": zone_of(name), **_REBALANCING} if self.layout.has_zones else {}),
            "listeners": f"PLAINTEXT://{self.address(name)}",
            **self.options.get(name, {}),
            "log.dirs": str(self.folders(name)[-1]),
            "auto.create.topics.enable": "false",
            "aquifer.metadata.endpoints": self.endpoints("metadata"),
        }
        if self.is_source:
            return properties | _ACLS
        return properties | {
            "remote.log.storage.enable": properties.get("remote.log.storage.enable", "true"),
            "remote.log.storage.manager.class.name": "aquifer_client.GrpcRemoteStorageManager",
            "remote.log.storage.endpoints": self.endpoints("storage"),
            "remote.log.metadata.manager.class.name": "aquifer_client.GrpcRemoteLogMetadataManager",
            "remote.log.metadata.endpoints": self.endpoints("metadata"),
            "aquifer.manager.endpoints": self.endpoints("manager"),
            "aquifer.broker.log.service.listener": f"{self.hosts[name]}:7400",
        }
