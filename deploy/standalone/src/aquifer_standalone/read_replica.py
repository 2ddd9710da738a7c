"""A read replica of a running stack: a second database and metadata service, and its brokers.

The *stack* is the set of processes of a standalone cluster. The replica's brokers serve that
cluster's tiered records, read-only.
"""

import asyncio
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_rpc.tls.contexts import new_context

from aquifer_standalone.ports import LOOPBACK, LoopbackPort
from aquifer_standalone.readiness import kafka_serving
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.stack import Stack, held_ports

_STOP_GRACE_S: Final = 45.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings:
    """Settings of a read replica.

    Attributes:
        source: a cluster id, which is needed if both broker nodes and Apache Kafka use the stack.
        topics: a regular expression for the topics that it serves.
        name: the name of its database, and the prefix of its processes `NAME-metadata`, `NAME-1`
            ... and `NAME-console`.
        broker: further properties of its brokers.
    """

    brokers: int = 1
    source: str = "auto"
    topics: str = ".*"
    name: str = "replica"
    console: bool = False
    broker: Mapping[str, str] = field(default_factory=dict)


class ReadReplica:
    """A read replica whose processes belong to the stack's supervisor, and stop with it."""

    def __init__(self, stack: Stack, settings: ReplicaSettings) -> None:
        """Raises `InvalidConfigurationError` if the stack does not run its database server."""
        if not stack.runs("postgres"):
            raise InvalidConfigurationError(
                "a read replica needs a second database, which only --database embedded creates;"
                " with an existing one, start it as docs/use/read-replicas.md describes"
            )
        self.settings = settings
        self._stack = stack
        # How many ports each kind of listener needs. "replica" is the brokers' client listener, and
        # "replica-internal" is the second listener that they have in a secure stack.
        counts = {
            "replica-metadata": 1,
            "replica": settings.brokers,
            "replica-internal": settings.brokers if stack.credentials else 0,
            "replica-console": int(settings.console),
        }
        self._ports = {name: held_ports(stack.settings, name, n) for name, n in counts.items()}
        self._started: list[str] = []  # The names of its processes, in the order of their start.

    @property
    def bootstrap(self) -> str:
        """`bootstrap.servers` for its consumers."""
        return ",".join(map(_address, self._ports["replica"]))

    @property
    def metadata(self) -> str:
        """`host:port` of its own metadata service."""
        return _address(self._ports["replica-metadata"][0])

    @property
    def console(self) -> str | None:
        """`host:port` of its console."""
        return next(map(_address, self._ports["replica-console"]), None)

    async def start(self) -> None:
        """Starts the replica's processes, and returns when its brokers serve.

        The replica's brokers need the stack's manager to plan their reads. A stack without broker
        nodes runs no manager, so in that case this method starts one.
        """
        stack = self._stack
        await stack.postgres.create_database(self.settings.name.replace("-", "_"))
        if stack.credentials:
            stack.credentials.admit_replica()
        await asyncio.gather(stack.start_manager(), self._add(self._metadata_spec()))
        specs = list(map(self._broker_spec, range(self.settings.brokers)))
        # There is one console port if the replica has a console, and otherwise none.
        specs += map(self._console_spec, self._ports["replica-console"])
        await asyncio.gather(*map(self._add, specs))

    async def stop(self) -> None:
        """Stops its processes; its database stays."""
        while self._started:
            await self._stack.supervisor.remove(self._started.pop())

    async def _add(self, spec: ProcessSpec) -> None:
        await self._stack.supervisor.add(spec)
        self._started.append(spec.name)

    def _metadata_spec(self) -> ProcessSpec:
        """Describes the process of the replica's own metadata service, which uses the second database."""
        stack, name = self._stack, self.settings.name
        environment = {
            **stack.settings.metadata,
            "AQUIFER_METADATA_DATABASE__DSN": stack.postgres.dsn_of(name.replace("-", "_")),
            # If both metadata services had one name, no alert would notice that one has stopped.
            "OTEL_SERVICE_NAME": "aquifer-replica-metadata",
        }
        if stack.credentials:
            identities = stack.credentials.replica_identities_file
            environment["AQUIFER_METADATA_GRPC__AUTH__IDENTITIES_FILE"] = str(identities)
        spec = stack.service_spec(
            "metadata", ("postgres",), environment, port=self._ports["replica-metadata"][0]
        )
        return replace(spec, name=f"{name}-metadata")

    def _console_spec(self, port: LoopbackPort) -> ProcessSpec:
        """Describes the process of a second console, which shows the replica."""
        spec, name = self._stack.console_spec(port), self.settings.name
        return replace(
            spec,
            name=f"{name}-console",
            env={
                **spec.env,
                "AQUIFER_ADMIN_METADATA": self.metadata,
                "OTEL_SERVICE_NAME": "aquifer-replica-console",
            },
            depends_on=(f"{name}-metadata",),
        )

    def _broker_spec(self, number: int) -> ProcessSpec:
        """Writes the properties file of a replica's broker, and describes its process. `number` counts from 0."""
        stack, settings = self._stack, self.settings
        name, root = f"{settings.name}-{number + 1}", stack.supervisor.data_dir
        # The client port comes first. Only a secure stack has an internal port too.
        ports = [self._ports["replica"][number]]
        if self._ports["replica-internal"]:
            ports.append(self._ports["replica-internal"][number])
        properties = {
            "listeners": f"PLAINTEXT://{_address(ports[0])}",
            "log.dirs": str(root / name),
            "group.initial.rebalance.delay.ms": "0",
            "aquifer.read.replica.topics": settings.topics,
            # The replica's own metadata service describes the replica's cluster. Segment metadata
            # and records come from the services of the source cluster.
            "aquifer.metadata.endpoints": self.metadata,
            "remote.log.metadata.endpoints": stack.address("metadata"),
            "remote.log.storage.endpoints": stack.address("storage"),
            "aquifer.manager.endpoints": stack.address("manager"),
        }
        if stack.settings.otlp_endpoint:
            properties["aquifer.telemetry.endpoint"] = stack.settings.otlp_endpoint
        tls = None
        if stack.credentials:
            properties |= stack.credentials.broker_properties(*map(_address, ports), name="replica")
            tls = new_context(ca_path=stack.credentials.ca_file)
        file = root / f"{name}.properties"
        file.write_bytes(format_properties(properties | dict(settings.broker)))
        return ProcessSpec(
            name=name,
            argv=(
                sys.executable,
                "-m",
                "aquifer_broker",
                str(file),
                f"--read-replica-of={settings.source}",
            ),
            cwd=root,
            readiness=partial(kafka_serving, LOOPBACK, ports[0].number, tls=tls),
            depends_on=(f"{settings.name}-metadata", "manager"),
            ports=tuple(ports),
            stop_grace_s=_STOP_GRACE_S,
        )


def _address(port: LoopbackPort) -> str:
    return f"{LOOPBACK}:{port.number}"
