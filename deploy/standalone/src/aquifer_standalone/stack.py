"""The *stack* of a standalone cluster on loopback: PostgreSQL, S3, the services, and broker nodes or Apache Kafka.

A *part* is a kind of process or listener, such as "storage" or "broker-log". A `number` counts the
processes of a part from 0, whereas a `broker_id` is the N of the process `broker-N` and counts from
1. A *spec* describes a process to the supervisor.
"""

import asyncio
import secrets
import shutil
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import Final, Self

from aquifer_admin.credentials.kept_text import kept_text
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.metadata_topic import TOPIC_MANAGER
from aquifer_core.config.topic import is_true
from aquifer_core.errors import InvalidConfigurationError, PreconditionError
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_core.journal.logs import wal_namespace
from aquifer_rpc.auth.identities import Role
from aquifer_rpc.channel import connect
from aquifer_rpc.process.paths import exists
from aquifer_rpc.tls.contexts import new_context

from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.ports import LOOPBACK, LoopbackPort, fixed_ports, hold_ports, release_all
from aquifer_standalone.process import ChildProcess
from aquifer_standalone.readiness import grpc_serving, kafka_serving, tcp_open
from aquifer_standalone.security.credentials import Credentials
from aquifer_standalone.servers.emulators import Azurite, Emulator, FakeGcsServer
from aquifer_standalone.servers.minio_server import MinioServer
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.servers.postgres_programs import preferred_programs
from aquifer_standalone.servers.s3 import PORT_COUNT as S3_PORT_COUNT
from aquifer_standalone.servers.s3 import EmbeddedS3
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor

BUCKET: Final = "aquifer"
STATELESS: Final = MappingProxyType({"broker.stateless": "true"})
"""Properties of a stateless broker, for `StackSettings.broker` or `Stack.add_broker`."""
FREE_REQUESTS: Final = MappingProxyType({"diskless.wal.puts.per.second": "1000"})
"""Properties of a broker that uploads each batch at once. They are the default with a store that the stack runs."""
_MAX_PUTS: Final = "diskless.wal.max.puts.per.second"
_ACCESS_KEY: Final = "aquifer"
# Longer than draining and sending the last telemetry takes.
_STOP_GRACE_S: Final = 45.0
_S3_PORT_COUNTS: Final = {Store.EMBEDDED: S3_PORT_COUNT, Store.MINIO: 1}
_EMULATORS: Final[Mapping[Store, type[Emulator]]] = {
    Store.AZURITE: Azurite,
    Store.FAKE_GCS: FakeGcsServer,
}
_FIRST_PORTS: Final = {
    "storage": 7100,
    "metadata": 7200,
    "manager": 7300,
    "broker-log": 7400,
    "s3": 7500,
    "emulator": 7500,
    "postgres": 7600,
    "broker-internal": 7700,
    "coordinator": 7800,
    "console": 7900,
    "collector": 7901,
    "replica-metadata": 7250,
    "replica-internal": 7750,
    "replica-console": 7910,
    "broker": 9092,
    "replica": 9292,
}
"""Where everything listens when ports are fixed; several processes of a kind count up from theirs."""
MAX_PORT_OFFSET: Final = 50_000
_CREDENTIAL_VARIABLES: Final = ("TLS_CA", "TLS_CERTIFICATE", "TLS_KEY", "TOKEN_FILE")
_BROKER_LISTENERS: Final = ("broker", "broker-log", "broker-internal")


@dataclass(frozen=True, slots=True, kw_only=True)
class StackSettings:
    """Settings of a stack.

    Attributes:
        data_dir: directory for all data and logs.
        brokers: number of broker nodes; their ids count from 1, unless they are stateless. With
            none the manager and the coordinators, which serve them, are left out.
        stopped_brokers: those among them that are not started; see `Stack.start_broker`.
        coordinators: number of batch coordinators: 0 for no coordinated topics, 2 for a standby, 3
            or more for a shard each.
        kafka: an Apache Kafka cluster that uses the storage and the metadata service through the
            plugin.
        backends: the object store and the database. Existing ones are not started: the environment,
            `storage` or `metadata` names them.
        secure: TLS, authentication and authorization on the services and broker nodes.
        metadata_topic: the broker nodes keep segment metadata in a topic instead of PostgreSQL.
        stable_ports: the ports of the README instead of free ones.
        port_offset: added to each of the stable ports.
        console: also runs `aquifer console`.
        otlp_endpoint: where traces and metrics go, as http://host:port; None: nowhere.
        console_shows_traces: that endpoint is a `TraceCollector`, which the console can query.
        fsync, store_fsync: False trades safety against power loss for speed, in PostgreSQL and in
            SeaweedFS.
        storage, metadata, manager, coordinator: further environment variables of a service.
        broker: further properties of every broker, such as `STATELESS`.
        broker_overrides: further properties of single brokers, by number.
    """

    data_dir: Path
    brokers: int = 3
    stopped_brokers: tuple[int, ...] = ()
    coordinators: int = 1
    kafka: KafkaSettings | None = None
    backends: Backends = field(default_factory=Backends)
    secure: bool = False
    metadata_topic: bool = False
    stable_ports: bool = False
    port_offset: int = 0
    console: bool = False
    otlp_endpoint: str | None = None
    console_shows_traces: bool = False
    fsync: bool = True
    store_fsync: bool = True
    storage: Mapping[str, str] = field(default_factory=dict)
    metadata: Mapping[str, str] = field(default_factory=dict)
    manager: Mapping[str, str] = field(default_factory=dict)
    coordinator: Mapping[str, str] = field(default_factory=dict)
    broker: Mapping[str, str] = field(default_factory=dict)
    broker_overrides: Mapping[int, Mapping[str, str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.coordinators < 0:
            raise InvalidConfigurationError(f"coordinators={self.coordinators}: use 0 or more")
        if not 0 <= self.port_offset <= MAX_PORT_OFFSET:
            raise InvalidConfigurationError(
                f"port_offset={self.port_offset}: use 0 to {MAX_PORT_OFFSET}"
            )


class Stack:
    """Owns every process of the stack; an async context manager whose entry returns when all are ready.

    `supervisor` names them postgres, s3 or emulator, metadata, storage, manager, coordinator,
    coordinator-2 ..., broker-1 ... and console.
    """

    def __init__(self, settings: StackSettings) -> None:
        """Reserves the ports and writes the configuration files, but starts no process."""
        settings.data_dir.mkdir(parents=True, exist_ok=True)
        self.settings = settings
        self._root = settings.data_dir.resolve()
        # Part -> its ports. The list is empty if the stack does not run the part.
        self._ports = _ports(settings)
        # Broker id -> the properties that apply to that broker alone.
        self._added_properties = dict(settings.broker_overrides)
        # The ids of the brokers that are meant to run.
        self._brokers = set(range(1, settings.brokers + 1)) - set(settings.stopped_brokers)
        # A stopped broker keeps its port numbers, but the ports are not held while it is stopped.
        for name in filter(self.runs, _BROKER_LISTENERS):
            release_all(self._ports[name][broker_id - 1] for broker_id in self.stopped_brokers)
        self.credentials = Credentials(self._root) if settings.secure else None
        self._postgres = self._postgres_server()
        self._s3 = self._s3_server()
        self._emulator = self._emulator_server()
        self.kafka = self._kafka_cluster()
        self._write_client_files()
        if self.credentials and self.runs("coordinator"):
            self.credentials.admit_coordinator()
        self.supervisor = Supervisor(self._specs(), data_dir=self._root)

    async def __aenter__(self) -> Self:
        await self.supervisor.start()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.supervisor.stop()

    @property
    def postgres(self) -> EmbeddedPostgres:
        """The database server that this stack runs."""
        assert self._postgres is not None, "the stack uses an existing database"
        return self._postgres

    @property
    def s3(self) -> EmbeddedS3 | MinioServer:
        """The S3 server that this stack runs."""
        assert self._s3 is not None, "the stack uses an existing store or an emulator"
        return self._s3

    @property
    def emulator(self) -> Emulator:
        """The cloud's emulator that this stack runs."""
        assert self._emulator is not None, "the stack uses an S3 server or an existing store"
        return self._emulator

    def runs(self, name: str) -> bool:
        """Whether this stack starts the part; `address` lists the names."""
        return bool(self._ports[name])

    def address(self, name: str, number: int = 0) -> str:
        """Returns the `host:port` of a part.

        The single parts are storage, metadata, manager, console, s3, emulator and postgres. For
        coordinator, broker, broker-internal and broker-log, `number` selects the process.
        """
        return f"{LOOPBACK}:{self._ports[name][number].number}"

    @property
    def bootstrap(self) -> str:
        """`bootstrap.servers` for Kafka clients: of the broker nodes, or of Apache Kafka when there are none."""
        if self.kafka is not None and not self.settings.brokers:
            return self.kafka.bootstrap
        return ",".join(self.address("broker", number - 1) for number in self.brokers)

    @property
    def brokers(self) -> list[int]:
        """The N of each process `broker-N`, running or not. It is the `node.id` unless the broker is stateless."""
        return sorted(self._brokers)

    @property
    def stopped_brokers(self) -> list[int]:
        """The N of each broker that `start_broker` can bring back."""
        return [n for n in range(1, len(self._ports["broker"]) + 1) if n not in self._brokers]

    @property
    def coordinators(self) -> list[str]:
        """The names of the coordinators' processes, running or not."""
        return [_name("coordinator", number) for number in range(len(self._ports["coordinator"]))]

    def log_dir(self, broker_id: int) -> Path:
        """The log directory of the process `broker-N`."""
        # A stateless broker wipes its directory, so it never gets that of an earlier run's broker.
        kind = "scratch" if self._is_stateless(broker_id) else "broker"
        return self._root / f"{kind}-{broker_id}"

    async def add_broker(self, properties: Mapping[str, str] | None = None) -> int:
        """Starts one more broker, at a new address, and returns its `broker_id` once it is ready.

        `properties` override those of the settings. Calls may run concurrently.

        Raises:
            PreconditionError: the stack is not running, or has no manager.
            ProcessFailedError: the broker did not become ready.
        """
        if not self.runs("broker"):
            raise PreconditionError("a stack without brokers has no manager; start with brokers=1")
        number = len(self._ports["broker"])
        broker_id = number + 1
        self._hold_broker_ports(number)
        self._added_properties[broker_id] = dict(properties or {})
        await self._start_added_broker(number)
        self._brokers.add(broker_id)
        self._write_client_files()
        return broker_id

    async def add_coordinator(self) -> str:
        """Starts one more coordinator, and returns its address once it is ready. Calls must not overlap.

        Raises:
            PreconditionError: the stack is not running, or has no brokers.
            ProcessFailedError: the coordinator did not become ready.
        """
        if not self.runs("broker"):
            raise PreconditionError("a coordinator serves only broker nodes; start with brokers=1")
        if self.credentials:
            self.credentials.admit_coordinator()
        ports = self._ports["coordinator"]
        number = len(ports)
        # This extends the stack's own list, in which `_coordinator_spec` looks up the new port.
        ports += held_ports(self.settings, "coordinator", 1, after=number)
        try:
            await self.supervisor.add(self._coordinator_spec(number))
        except BaseException:
            release_all([ports.pop()])
            raise
        return self.address("coordinator", number)

    async def start_manager(self) -> None:
        """Starts the manager of a stack without broker nodes. Idempotent."""
        if not self.runs("manager"):
            self._ports["manager"] = held_ports(self.settings, "manager", 1)
            await self.supervisor.add(
                self.service_spec("manager", ("metadata", "storage"), self._manager_environment())
            )

    async def remove_broker(self, broker_id: int, *, kill: bool = False) -> None:
        """Stops `broker-N` for good, with SIGKILL if `kill`, and deletes its `log_dir`.

        No replica is moved away first.
        """
        await self._discard(self._broker(broker_id), broker_id, kill=kill)
        await self.stop_broker(broker_id)

    async def stop_broker(self, broker_id: int) -> None:
        """Stops `broker-N` and takes it out of `brokers`. Its `log_dir` stays."""
        await self.supervisor.remove(self._broker(broker_id).spec.name)
        self._brokers.remove(broker_id)
        self._write_client_files()

    async def start_broker(self, broker_id: int) -> None:
        """Starts one of `stopped_brokers` at its address, and returns once it is ready.

        Raises:
            PreconditionError: it is not one of them.
            ProcessFailedError: it did not become ready.
        """
        if broker_id not in self.stopped_brokers:
            raise PreconditionError(
                f"broker {broker_id} is not among the stopped brokers {self.stopped_brokers}"
            )
        await self.supervisor.add(self._broker_spec(broker_id - 1))
        self._brokers.add(broker_id)
        self._write_client_files()

    async def replace_brokers(self, *broker_ids: int, kill: bool = False) -> None:
        """Replaces these brokers with empty ones at the same addresses.

        Each is stopped, with SIGKILL if `kill`, and started again after its `log_dir` is deleted.
        """
        children = {broker_id: self._broker(broker_id) for broker_id in broker_ids}
        await asyncio.gather(
            *(self._discard(c, number, kill=kill) for number, c in children.items())
        )
        await asyncio.gather(*(child.start() for child in children.values()))

    async def active_coordinator(self, shard: int = 0) -> str | None:
        """Returns the process name of the coordinator that has a shard's lease, or None if none has it.

        A killed coordinator keeps its lease until that expires. The result is also None before the
        shard exists; the first coordinated topic creates shard 0.
        """
        settings = self.credentials.grpc_client(Role.VIEWER) if self.credentials else None
        async with connect(self.address("metadata"), settings=settings) as channel:
            shards = (await GrpcJournalStore(channel).describe()).shards
        owners = {info.address for info in shards if info.owner and info.shard == shard}
        for name in self.coordinators:
            if self.supervisor.child(name).spec.env["AQUIFER_COORDINATOR_ADVERTISED"] in owners:
                return name
        return None

    def object_sizes(self, prefix: str = "") -> dict[str, int]:
        """The size of each object under a prefix, in the store that this stack runs. Blocks."""
        if self._emulator is not None:
            return self._emulator.sizes(prefix)
        listing = self.s3.target.client(timeout_s=120).list_objects(BUCKET, prefix, recursive=True)
        return {str(info.object_name): info.size or 0 for info in listing}

    def wal_keys(self, *, coordinated: bool | None = None) -> list[str]:
        """Returns the keys of the WAL files in the bucket. Blocks.

        Args:
            coordinated: True selects only the files of coordinated topics, and False only the files
                of leader-based topics. None selects all.
        """
        keys = list(self.object_sizes("wal/"))
        if coordinated is None:
            return keys
        # The files of coordinated topics are in a folder of their own, whose name has this suffix.
        coordinated_suffix = f"{wal_namespace('')}/"
        if coordinated:
            return [key for key in keys if coordinated_suffix in key]
        return [key for key in keys if coordinated_suffix not in key]

    def on_these_services(self, settings: KafkaSettings) -> KafkaSettings:
        """The settings of a Kafka cluster with the addresses of this stack's services."""
        security = self.credentials.plugin_properties() if self.credentials else {}
        return replace(
            settings,
            properties={**security, **settings.properties},
            storage=self.address("storage"),
            metadata=self.address("metadata"),
            otlp_endpoint=self.settings.otlp_endpoint,
        )

    def _broker(self, broker_id: int) -> ChildProcess:
        if broker_id not in self._brokers:
            raise PreconditionError(f"the stack has no broker {broker_id}; it has {self.brokers}")
        return self.supervisor.child(f"broker-{broker_id}")

    def _is_stateless(self, broker_id: int) -> bool:
        properties = {**self.settings.broker, **self._added_properties.get(broker_id, {})}
        return is_true(properties, "broker.stateless")

    def _hold_broker_ports(self, number: int) -> None:
        """Reserves a port for each listener of a new broker.

        The ports are added to `_ports` only after all of them are reserved. A failure thus leaves
        the lists equally long, so that one index selects the same broker in each list.
        """
        held = {
            name: held_ports(self.settings, name, 1, after=number)
            for name in filter(self.runs, _BROKER_LISTENERS)
        }
        for name, ports in held.items():
            self._ports[name] += ports

    async def _start_added_broker(self, number: int) -> None:
        await self.supervisor.add(self._broker_spec(number))

    async def _discard(self, broker: ChildProcess, broker_id: int, *, kill: bool) -> None:
        await (broker.kill() if kill else broker.stop())
        if exists(self.log_dir(broker_id)):
            await asyncio.to_thread(shutil.rmtree, self.log_dir(broker_id))

    def _write_client_files(self) -> None:
        if self.credentials:
            self.credentials.write_client_files(self.bootstrap)

    def _postgres_server(self) -> EmbeddedPostgres | None:
        if not self.runs("postgres"):
            return None
        return EmbeddedPostgres(
            self._root,
            self._ports["postgres"][0],
            fsync=self.settings.fsync,
            programs=preferred_programs(self._root),
        )

    def _s3_server(self) -> EmbeddedS3 | MinioServer | None:
        if not self.runs("s3"):
            return None
        ports = self._ports["s3"]
        secret = kept_text(self._root / "s3.secret", lambda: secrets.token_urlsafe(32))
        if self.settings.backends.store is Store.MINIO:
            return MinioServer(
                self._root, access_key=_ACCESS_KEY, secret_key=secret, bucket=BUCKET, port=ports[0]
            )
        return EmbeddedS3(
            self._root,
            access_key=_ACCESS_KEY,
            secret_key=secret,
            bucket=BUCKET,
            ports=ports,
            fsync=self.settings.store_fsync,
        )

    def _emulator_server(self) -> Emulator | None:
        kind = _EMULATORS.get(self.settings.backends.store)
        return kind(self._root, bucket=BUCKET, port=self._ports["emulator"][0]) if kind else None

    def _specs(self) -> list[ProcessSpec]:
        """Returns the specs of all processes that start with the stack."""
        specs = [
            *(server.spec() for server in (self._postgres, self._s3) if server),
            self.service_spec("metadata", ("postgres",), self._metadata_environment()),
            *([self._emulator.spec()] if self._emulator else []),
            self.service_spec(
                "storage", ("s3", "emulator", "metadata"), self._storage_environment()
            ),
        ]
        if self.settings.brokers:
            needs = ("metadata", "storage")
            specs.append(self.service_spec("manager", needs, self._manager_environment()))
            specs += map(self._coordinator_spec, range(self.settings.coordinators))
            specs += [self._broker_spec(number - 1) for number in self.brokers]
        if self.settings.console:
            specs.append(self.console_spec(self._ports["console"][0]))
        if self.kafka is not None:
            specs += self.kafka.specs(depends_on=("metadata", "storage"))
        return specs

    def _kafka_cluster(self) -> KafkaCluster | None:
        if self.settings.kafka is None:
            return None
        return KafkaCluster(self.on_these_services(self.settings.kafka), self._root)

    def service_spec(
        self,
        name: str,
        depends_on: tuple[str, ...],
        environment: Mapping[str, str],
        number: int = 0,
        *,
        port: LoopbackPort | None = None,
    ) -> ProcessSpec:
        """Returns the spec of a service's process, with this stack's credentials and telemetry.

        Args:
            depends_on: The parts that must be ready first. Those that the stack does not run are
                ignored.
            environment: Further variables, which override the stack's.
            port: The port to listen on, instead of the stack's port for this process.
        """
        prefix, port = f"AQUIFER_{name.upper()}_", port or self._ports[name][number]
        address = f"{LOOPBACK}:{port.number}"
        stack_variables = {f"{prefix}GRPC__LISTEN": address}
        tls = None
        if self.credentials:
            stack_variables |= self.credentials.service_environment(name)
            tls = self.credentials.grpc_client(None).tls
        if self.settings.otlp_endpoint:
            stack_variables[f"{prefix}TELEMETRY__OTLP_ENDPOINT"] = self.settings.otlp_endpoint
        return ProcessSpec(
            name=_name(name, number),
            argv=(sys.executable, "-m", f"aquifer_{name}"),
            env={**stack_variables, **environment},
            cwd=self._root,
            readiness=lambda: grpc_serving(address, tls=tls),
            depends_on=tuple(filter(self.runs, depends_on)),
            ports=(port,),
            stop_grace_s=_STOP_GRACE_S,
        )

    def console_spec(self, port: LoopbackPort) -> ProcessSpec:
        """Returns the spec of the console's process.

        The console inherits the shell's variables, which may point to another cluster. So the spec
        overrides every address and credential variable, with an empty value if it has no other.
        """
        # A stack without a manager gives the console the address that its manager would have.
        default_manager = f"{LOOPBACK}:{stable_port('manager', self.settings.port_offset)}"
        values = dict.fromkeys(_CREDENTIAL_VARIABLES, "") | {
            "METADATA": self.address("metadata"),
            "STORAGE": self._storage_addresses(),
            "MANAGER": self.address("manager") if self.runs("manager") else default_manager,
            "COLLECTOR": self.settings.otlp_endpoint if self.settings.console_shows_traces else "",
        }
        environment = {f"AQUIFER_ADMIN_{name}": value or "" for name, value in values.items()}
        if self.settings.otlp_endpoint:
            # A console that shows traces exports only metrics, because its own traces would clutter the list.
            otlp_signal = "METRICS_" if self.settings.console_shows_traces else ""
            environment[f"OTEL_EXPORTER_OTLP_{otlp_signal}ENDPOINT"] = self.settings.otlp_endpoint
            environment[f"OTEL_EXPORTER_OTLP_{otlp_signal}PROTOCOL"] = "grpc"
        if self.credentials:
            environment |= self.credentials.cli_environment(Role.VIEWER)
        address = f"{LOOPBACK}:{port.number}"
        return ProcessSpec(
            name="console",
            argv=(sys.executable, "-m", "aquifer_admin", "console", "--listen", address),
            env=environment,
            cwd=self._root,
            readiness=lambda: tcp_open(LOOPBACK, port.number),
            depends_on=("metadata", "storage"),
            ports=(port,),
        )

    def _metadata_environment(self) -> dict[str, str]:
        own = {"AQUIFER_METADATA_DATABASE__DSN": self._postgres.dsn} if self._postgres else {}
        return {**own, **self.settings.metadata}

    def _storage_addresses(self) -> str:
        numbers = range(len(self._ports["storage"]))
        return ",".join(self.address("storage", number) for number in numbers)

    def _storage_environment(self) -> dict[str, str]:
        return {
            **(self._emulator.storage_environment() if self._emulator else self._s3_environment()),
            "AQUIFER_STORAGE_METADATA__ENDPOINTS": self.address("metadata"),
            "AQUIFER_STORAGE_ENCRYPTION__LOGIN_KEY_FILE": str(self._root / "login.key"),
            **self.settings.storage,
        }

    def _s3_environment(self) -> dict[str, str]:
        if self._s3 is None:
            return {}
        target = self._s3.target
        return {
            "AQUIFER_STORAGE_BACKEND": "s3",
            "AQUIFER_STORAGE_S3__ENDPOINT": target.endpoint,
            "AQUIFER_STORAGE_S3__ACCESS_KEY": target.access_key,
            "AQUIFER_STORAGE_S3__SECRET_KEY": target.secret_key,
            "AQUIFER_STORAGE_S3__BUCKET": BUCKET,
            "AQUIFER_STORAGE_S3__SECURE": "false",
        }

    def _manager_environment(self) -> dict[str, str]:
        topic_variables = {"AQUIFER_MANAGER_METADATA__CLASS_NAME": TOPIC_MANAGER}
        # The manager reports failed deletions through these brokers. Without broker nodes it
        # deletes nothing, and so has no failure to report.
        failure_variables: dict[str, str] = {}
        if self.runs("broker"):
            # `bootstrap` is empty if all brokers are stopped.
            bootstrap = self.bootstrap or self.address("broker")
            failure_variables["AQUIFER_MANAGER_DELETION_FAILURE_BOOTSTRAP_SERVERS"] = bootstrap
        return {
            "AQUIFER_MANAGER_STORAGE__ENDPOINTS": self._storage_addresses(),
            "AQUIFER_MANAGER_METADATA__ENDPOINTS": self.address("metadata"),
            "AQUIFER_MANAGER_DATA_DIR": str(self._root / "manager"),
            **failure_variables,
            **(topic_variables if self.settings.metadata_topic else {}),
            **self.settings.manager,
        }

    def _coordinator_spec(self, number: int) -> ProcessSpec:
        environment = self._coordinator_environment(number)
        return self.service_spec("coordinator", ("metadata", "storage"), environment, number)

    def _coordinator_environment(self, number: int) -> dict[str, str]:
        return {
            "AQUIFER_COORDINATOR_METADATA__ENDPOINTS": self.address("metadata"),
            "AQUIFER_COORDINATOR_STORAGE__ENDPOINTS": self._storage_addresses(),
            "AQUIFER_COORDINATOR_ADVERTISED": self._coordinator_address(number),
            **self.settings.coordinator,
        }

    def _coordinator_address(self, number: int) -> str:
        """The address at which brokers reach a coordinator."""
        return self.address("coordinator", number)

    def _broker_spec(self, number: int) -> ProcessSpec:
        """Writes a broker's properties file, and returns the spec of its process."""
        broker_id = number + 1
        properties = self._root / f"broker-{broker_id}.properties"
        values = {**self._broker_properties(number), **self._added_properties.get(broker_id, {})}
        properties.write_bytes(format_properties(values))
        tls = None
        if self.credentials:
            tls = new_context(ca_path=self.credentials.ca_file)
        listeners = filter(self.runs, _BROKER_LISTENERS)
        return ProcessSpec(
            name=f"broker-{broker_id}",
            argv=(sys.executable, "-m", "aquifer_broker", str(properties)),
            cwd=self._root,
            readiness=lambda: kafka_serving(
                LOOPBACK, self._ports["broker"][number].number, tls=tls
            ),
            depends_on=("metadata",),
            ports=tuple(self._ports[name][number] for name in listeners),
            stop_grace_s=_STOP_GRACE_S,
        )

    @property
    def _has_free_requests(self) -> bool:
        """Whether the store's requests are free, because this stack runs it."""
        return self.settings.backends.store is not Store.EXISTING

    def _broker_properties(self, number: int) -> dict[str, str]:
        """Returns a broker's properties: the stack's defaults, overridden by those in `settings.broker`."""
        broker_id = number + 1
        listener = f"PLAINTEXT://{self.address('broker', number)}"
        properties = {
            "node.id": str(broker_id),
            "listeners": listener,
            "advertised.listeners": listener,
            "log.dirs": str(self.log_dir(broker_id)),
            "group.initial.rebalance.delay.ms": "0",
            "log.retention.check.interval.ms": "1000",
            "remote.log.storage.enable": "true",
            "remote.log.storage.manager.class.name": "aquifer_client.GrpcRemoteStorageManager",
            "remote.log.storage.endpoints": self._storage_addresses(),
            "remote.log.metadata.manager.class.name": "aquifer_client.GrpcRemoteLogMetadataManager",
            "remote.log.metadata.endpoints": self.address("metadata"),
            "aquifer.metadata.endpoints": self.address("metadata"),
            "aquifer.manager.endpoints": self.address("manager"),
            "aquifer.broker.log.service.listener": self.address("broker-log", number),
        }
        if self._is_stateless(broker_id):
            del properties["node.id"]  # The metadata service assigns a stateless broker's id.
        if self.settings.otlp_endpoint:
            properties["aquifer.telemetry.endpoint"] = self.settings.otlp_endpoint
        if self.credentials:
            properties |= self.credentials.broker_properties(
                self.address("broker", number), self.address("broker-internal", number)
            )
        if self.settings.metadata_topic:
            # Without this property, a broker keeps segment metadata in the metadata topic.
            del properties["remote.log.metadata.manager.class.name"]
        # If requests cost nothing, upload each batch at once, unless the user has limited the rate.
        given = {*self.settings.broker, *self._added_properties.get(broker_id, {})}
        if self._has_free_requests and _MAX_PUTS not in given:
            properties |= FREE_REQUESTS
        return properties | dict(self.settings.broker)


def stable_port(name: str, port_offset: int) -> int:
    """The first port of a part, or of the `collector`, in a stack with `stable_ports`."""
    return _FIRST_PORTS[name] + port_offset


def _ports(settings: StackSettings) -> dict[str, list[LoopbackPort]]:
    """Reserves the ports of each part. A part that the stack does not run gets an empty list."""
    counts = {
        "storage": 1,
        "metadata": 1,
        "manager": min(1, settings.brokers),
        "coordinator": settings.coordinators if settings.brokers else 0,
        "broker-log": settings.brokers,
        "s3": _S3_PORT_COUNTS.get(settings.backends.store, 0),
        "emulator": int(settings.backends.store in _EMULATORS),
        "postgres": int(settings.backends.database is Database.EMBEDDED),
        "broker-internal": settings.brokers if settings.secure else 0,
        "broker": settings.brokers,
        "console": int(settings.console),
    }
    return {name: held_ports(settings, name, count) for name, count in counts.items()}


def held_ports(
    settings: StackSettings, name: str, count: int, *, after: int = 0
) -> list[LoopbackPort]:
    """Reserves `count` ports for the processes of a part: its stable ports, or else free ones.

    `after` is the number of the part's stable ports to skip, because earlier processes have them.
    """
    if settings.stable_ports:
        return fixed_ports(stable_port(name, settings.port_offset) + after, count)
    return hold_ports(count)


def _name(service: str, number: int) -> str:
    return f"{service}-{number + 1}" if number else service
