"""The whole suite as processes, with a proxy on each link that a fault can cut."""

import asyncio
import itertools
import signal
import time
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace

from aquifer.metadata.v1.cluster_metadata_service_pb2 import ElectLeadersRequest, TopicPartition
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client import ClusterMetadataClient, GrpcRemoteLogMetadataManager
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.ids import TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.ports import hold_ports
from aquifer_standalone.stack import Stack
from fixtures.metadata.cluster_calls import fence
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.suite import quick_settings
from fixtures.supervised import skip_unless_ci
from history.links import proxy_process

BROKER_IDS = (1, 2, 3)
RECOVERY_S = 120
_NOTICE_S = 30


class ObservedStack(Stack):
    """A stack that collects the violations of a run."""

    def __init__(self, settings):
        self.violations = {}
        self.logs = settings.data_dir / "logs"
        self._known_restarts = {}
        super().__init__(settings)

    def report(self, kind, examples):
        """Records a violation that no client's history shows. The run goes on."""
        print(f"VIOLATION cluster: {kind}: {examples}", flush=True)  # noqa: T201
        self.violations.setdefault(kind, []).extend(examples)

    def unexpected_exits(self):
        """The processes that the supervisor had to restart since the last call."""
        known = self._known_restarts
        self._known_restarts = {each.name: each.restarts for each in self.supervisor.status()}
        return [name for name, count in self._known_restarts.items() if count > known.get(name, 0)]

    @contextmanager
    def exits_expected(self, *names):
        yield
        self._known_restarts |= {name: self.supervisor.child(name).restarts for name in names}

    async def aquifer(self, *arguments):
        services = {name: self.address(name) for name in ("metadata", "manager", "storage")}
        return await AdminCommand(**services).run(*arguments, "--json")


class Cluster(ObservedStack):
    """Clients bypass the proxies, so an isolated leader keeps receiving their requests."""

    def __init__(self, settings, open_link):
        self._open_link = open_link
        self.replication_links = {}
        self.metadata_links = {}
        self.storage_links = {}
        self._shard_turns = itertools.count()
        self.journal_links = {}
        self.metadata = None
        self.segments = None
        self.traffic = None
        self._replication_ports = hold_ports(settings.brokers)
        super().__init__(settings)
        self.standby_link = open_link(self._ports["postgres"][0].number)

    async def expect_status(self, code, violation, mention=""):
        """Reports the violation unless `aquifer status` soon has this exit code and text."""
        deadline = time.monotonic() + _NOTICE_S
        while True:
            last_attempt = time.monotonic() > deadline
            outcome = await self.aquifer("status")
            status = outcome.document if outcome.out else {"down": [], "errors": [outcome.err]}
            problems = [*status["down"], *status["errors"]]
            # Earlier faults may have cost committed records, which the checker judges.
            errors = {
                each["code"] for each in status.get("findings", ()) if each["severity"] == "error"
            }
            if (0 if errors == {"log_end_fell"} else outcome.code) == code and mention in " ".join(
                problems
            ):
                return
            if last_attempt:
                self.report(violation, [f"status exits with {outcome.code}: {problems}"])
                return
            await asyncio.sleep(1)

    def broker(self, broker_id):
        return self.supervisor.child(f"broker-{broker_id}")

    async def start_brokers(self, *broker_ids):
        await asyncio.gather(*(self.broker(each).start() for each in broker_ids))

    async def kill(self, name):
        """Sends SIGKILL and keeps the supervisor from restarting the process."""
        child = self.supervisor.child(name)
        child.signal(signal.SIGKILL)
        await child.stop()

    async def leave_behind(self, broker_id):
        """Stops a broker so that the others go on without it."""
        while True:
            await self.broker(broker_id).stop()
            await self.fence(broker_id)
            topics = (await self.metadata.snapshot()).topics
            if not any(broker_id in each.isr for topic in topics for each in topic.partitions):
                return
            # On a busy machine the others' leases can lapse, which leaves it the last in sync.
            await self.broker(broker_id).start()
            await self.until_in_sync()

    async def fence(self, *broker_ids):
        """Ends leases without waiting for their expiry."""
        async with connect(self.address("metadata")) as channel:
            await fence(ClusterMetadataServiceStub(channel), *broker_ids)

    async def elect_unclean(self):
        """Requests an unclean election for every partition without a leader."""
        partitions = [
            TopicPartition(topic=topic.name, partition=each.partition)
            for topic in (await self.metadata.snapshot()).topics
            for each in topic.partitions
        ]
        async with connect(self.address("metadata")) as channel:
            request = ElectLeadersRequest(partitions=partitions, unclean=True, per_partition=True)
            await call_unary(ClusterMetadataServiceStub(channel).ElectLeaders, request)

    async def tiered_until(self):
        """By topic and partition, the offset after the last segment that the newest leader to copy any has copied."""

        async def end_of(topic, number):
            partition = TopicIdPartition(
                topic_id=topic.topic_id, topic=topic.name, partition=number
            )
            reaches = [
                (max(each.segment_leader_epochs), each.end_offset + 1)
                async for each in self.segments.list_remote_log_segments(partition)
                if each.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            ]
            return max(reaches, default=(0, 0))[1]

        return {
            topic.name: [await end_of(topic, number) for number in range(len(topic.partitions))]
            for topic in (await self.metadata.snapshot()).topics
        }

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

    async def until_coordinators_claim(self):
        """Topics that are created from now on get the shards that all coordinators justify."""

        async def have_claimed():
            return len((await self._journal()).candidates) == len(self.coordinators)

        await eventually(have_claimed, timeout_s=RECOVERY_S, interval_s=0.2)

    async def shard_count(self):
        return len((await eventually(self._journal, timeout_s=RECOVERY_S, interval_s=0.2)).shards)

    async def next_shard(self):
        """Faults hit the shards in turn."""
        return next(self._shard_turns) % await self.shard_count()

    async def _journal(self):
        async with connect(self.address("metadata")) as channel:
            return await GrpcJournalStore(channel).describe()

    def _coordinator_environment(self, number):
        name = self.coordinators[number]
        self.journal_links[name] = self._open_link(self._ports["metadata"][0].number)
        return super()._coordinator_environment(number) | {
            "AQUIFER_COORDINATOR_METADATA__ENDPOINTS": self.journal_links[name].address
        }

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
        storage = self.storage_links[number + 1] = self._open_link(self._ports["storage"][0].number)
        clients = f"PLAINTEXT://{self.address('broker', number)}"
        return super()._broker_properties(number) | {
            "broker.rack": f"zone-{number + 1}",
            "listeners": f"{clients},REPLICATION://127.0.0.1:{port}",
            "advertised.listeners": f"{clients},REPLICATION://{replication.address}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
            "aquifer.metadata.endpoints": metadata.address,
            "remote.log.storage.endpoints": storage.address,
        }


@asynccontextmanager
async def running_cluster(data_dir, broker_properties, lease_s, coordinators):
    """A failure inside the context gets the state of the cluster as a note."""
    settings = quick_settings(
        data_dir,
        brokers=len(BROKER_IDS),
        coordinators=coordinators,
        metadata={
            "AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": str(lease_s * 1000),
            "AQUIFER_METADATA_CLUSTER__LEASE_CHECK_INTERVAL_S": "0.2",
            "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000",
            "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "3600",
        },
        # A rebuild waits three of these intervals for a sign that the cluster is alive elsewhere.
        storage={"AQUIFER_STORAGE_METADATA__INTERVAL_S": "1"},
        manager={
            "AQUIFER_MANAGER_TASK_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_WAL_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "5000",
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
        cluster.segments = GrpcRemoteLogMetadataManager()
        await cluster.segments.configure({"endpoints": cluster.address("metadata")})
        running.push_async_callback(cluster.segments.close)
        try:
            yield cluster
        except Exception as error:
            error.add_note(f"{await cluster.describe()}\nLogs are in {cluster.logs.resolve()}")
            raise
