"""The whole suite as processes, with a proxy on each broker's replication and metadata link."""

import signal
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client import ClusterMetadataClient
from aquifer_rpc.channel import connect
from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.ports import hold_ports
from aquifer_standalone.stack import Stack
from fixtures.cluster_calls import fence
from fixtures.polling import eventually
from fixtures.suite import quick_settings
from fixtures.supervised import skip_unless_ci
from history.links import proxy_process

BROKER_IDS = (1, 2, 3)
LEASE_S = 4
"""Of random runs, in which faults outlast leases."""
RECOVERY_S = 120


class Cluster(Stack):
    """Clients bypass the proxies, so an isolated leader keeps receiving their requests."""

    def __init__(self, settings, open_link):
        self._open_link = open_link
        self.replication_links = {}
        self.metadata_links = {}
        self.metadata = None
        self._replication_ports = hold_ports(settings.brokers)
        super().__init__(settings)

    def broker(self, broker_id):
        return self.supervisor.child(f"broker-{broker_id}")

    async def kill(self, name):
        """Sends SIGKILL and keeps the supervisor from restarting the process."""
        child = self.supervisor.child(name)
        child.signal(signal.SIGKILL)
        await child.stop()

    async def fence(self, *broker_ids):
        """Ends leases without waiting for their expiry."""
        async with connect(self.address("metadata")) as channel:
            await fence(ClusterMetadataServiceStub(channel), *broker_ids)

    async def describe(self):
        """Processes, brokers and partitions, one a line."""
        lines = list(map(str, self.supervisor.status()))
        try:
            snapshot = await eventually(self.metadata.snapshot, timeout_s=20)
        except AssertionError as error:
            return "\n".join([*lines, f"metadata is unavailable: {error}"])
        lines += [f"broker {each.broker_id}: alive={each.alive}" for each in snapshot.brokers]
        lines += [f"{topic.name}: {each}" for topic in snapshot.topics for each in topic.partitions]
        return "\n".join(lines)

    async def until(self, condition):
        """Waits until a snapshot of the cluster metadata meets the condition."""

        async def holds():
            snapshot = await self.metadata.snapshot()
            return condition(snapshot)

        await eventually(holds, timeout_s=RECOVERY_S, interval_s=0.5)

    async def until_in_sync(self):
        await self.until(
            lambda snapshot: all(
                each.leader is not None and set(each.isr) == set(each.replicas)
                for topic in snapshot.topics
                for each in topic.partitions
            )
        )

    def _broker_spec(self, number):
        spec = super()._broker_spec(number)
        return replace(
            spec, ready_timeout_s=RECOVERY_S, ports=(*spec.ports, self._replication_ports[number])
        )

    def _broker_properties(self, number):
        port = self._replication_ports[number].number
        replication = self.replication_links[number + 1] = self._open_link(port)
        metadata = self.metadata_links[number + 1] = self._open_link(
            self._ports["metadata"][0].number
        )
        clients = f"PLAINTEXT://{self.address('broker', number)}"
        return super()._broker_properties(number) | {
            "broker.rack": f"zone-{number + 1}",
            "listeners": f"{clients},REPLICATION://127.0.0.1:{port}",
            "advertised.listeners": f"{clients},REPLICATION://{replication.address}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
            "aquifer.metadata.endpoints": metadata.address,
        }


@asynccontextmanager
async def running_cluster(data_dir, broker_properties, lease_s=LEASE_S):
    """A failure inside the context gets the state of the cluster as a note."""
    settings = quick_settings(
        data_dir,
        brokers=len(BROKER_IDS),
        metadata={
            "AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": str(lease_s * 1000),
            "AQUIFER_METADATA_CLUSTER__LEASE_CHECK_INTERVAL_S": "0.2",
            "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000",
        },
        manager={
            "AQUIFER_MANAGER_TASK_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_WAL_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "15000",
        },
        broker={
            "replica.lag.time.max.ms": str(lease_s * 1000),
            "replica.fetch.backoff.ms": "200",
            "leader.imbalance.check.interval.seconds": "3",
            "diskless.segment.ms": "4000",
            **broker_properties,
        },
    )
    async with AsyncExitStack() as running:
        cluster = Cluster(settings, running.enter_context(proxy_process()))
        try:
            await running.enter_async_context(cluster)
        except ProcessFailedError as error:
            if not str(error).startswith(("postgres ", "s3 ")):
                raise
            skip_unless_ci("The suite", error)
        cluster.metadata = await running.enter_async_context(
            ClusterMetadataClient.connect(cluster.address("metadata"))
        )
        try:
            yield cluster
        except Exception as error:
            error.add_note(f"{await cluster.describe()}\nLogs are in {data_dir}/logs")
            raise
