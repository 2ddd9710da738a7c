"""The cluster on which a schedule runs, and the steps that it can take."""

import asyncio
import contextvars
import time
import traceback
from collections import Counter
from functools import partial

from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.diskless.committer import ProduceOptions
from aquifer_broker.diskless.writer import WriteRequest
from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from aquifer_core.formats.batches.records import decode_records
from aquifer_core.journal.placeholder import coordinates_of, is_placeholder
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.channel import connect
from fixtures.broker import cluster_steps, logs, replicated_brokers
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_port import HOUR_MS, ClusterPort
from fixtures.polling import eventually

from simulation.cluster import METADATA_TIMERS, Cluster, Layout
from simulation.machine.world import world
from simulation.model import rules
from simulation.report import Violation
from simulation.schedules.faults import Faults
from simulation.users.client import Client

LEADER_BASED = {"diskless.enable": "true", "diskless.mode": "leader"}
SCHEDULES = {}
"""By name, coroutine functions that take a `Stage`."""
_TIERED_RANGES = """
SELECT partition, start_offset, end_offset FROM remote_log_segment WHERE state = %s
"""


def schedule(function):
    """Registers a schedule under the name of its function."""
    SCHEDULES[function.__name__] = function
    return function


def schedules(*cases):
    """Registers a schedule for each tuple of further arguments, under the names NAME-0, NAME-1 and so on."""

    def register(function):
        for number, case in enumerate(cases):
            SCHEDULES[f"{function.__name__}-{number}"] = partial(_with_case, function, case)
        return function

    return register


def _with_case(function, case, stage):
    return function(stage, *case)


def now_s():
    return world.now_s


def client_batch(*arguments, **fields):
    """A producer's batch, by default with the simulated time."""
    return logs.client_batch(*arguments, **{"timestamp_ms": int(time.time() * 1000)} | fields)


def numbered(number):
    """A batch of one idempotent producer, with its sequence as the value."""
    return client_batch(value=b"%d" % number, producer_id=7, epoch=0, sequence=number)


async def offsets(results):
    return [each.base_offset for each in await asyncio.gather(*results)]


class Stage:
    """Up to three brokers with one topic, `t`, and the metadata, storage and manager services.

    A schedule runs in the client's process. It may read any broker's memory, but must pass a
    broker's coroutines to `inside`. Deleted records get no grace period, and the WAL floor rises
    only in `collect`.
    """

    def __init__(self):
        self.cluster, self.faults = Cluster(Layout(3, 0, 0)), Faults()
        self.violations, self.reached = [], Counter()
        self.metadata = self.topic = None
        self.cluster.options["metadata"] = {
            "cluster": METADATA_TIMERS | {"wal_epoch_ms": HOUR_MS},
            "remote_log": {"undelete_grace_s": 0},
        }

    async def play(self, steps):
        self.cluster.empty_database()
        await self.cluster.start("metadata")
        channel = connect(self.cluster.endpoints("metadata"))
        self.metadata = ClusterPort(channel, self.cluster.database.dsn)
        try:
            await steps(self)
        except AssertionError:
            detail = traceback.format_exc()
            self.report(rules.Problem(rules.SCHEDULES, "an expectation fails", detail=detail))

    def report(self, problem):
        self.violations.append(Violation(problem.rule, problem.symptom, problem.detail, []))

    async def start(self, *node_ids, **settings):
        """Starts brokers in turn. The names of settings have underscores for dots."""
        properties = {key.replace("_", "."): value for key, value in settings.items()}
        if "storage" not in self.cluster.processes:
            properties["remote.log.storage.enable"] = "false"
        for name in map(_name, node_ids):
            self.cluster.options[name] = {"replica.lag.time.max.ms": "2000", **properties}
            await self.cluster.start(name)
            assert name in self.cluster.ready, self.cluster.failures

    async def start_tiering(self):
        """Starts the services that brokers which start later use for diskless topics."""
        self.cluster.options["manager"] = {"wal_interval_ms": 500, "wal_scan_interval_ms": 5000}
        await self.cluster.start("storage")
        await self.cluster.start("manager")

    async def create(self, replicas, configs, partitions=1):
        self.topic = await cluster_steps.create(
            self.metadata, *[replicas] * partitions, configs={"retention.ms": "-1", **configs}
        )
        await eventually(lambda: self.partition(replicas[0]).is_epoch_established)

    async def open(self, partitions=1, configs=None, **settings):
        """Starts everything, and creates a leader-based topic that broker 1 leads."""
        await self.start_tiering()
        await self.start(1, 2, 3, **settings)
        configs = LEADER_BASED | {"min.insync.replicas": "2", **(configs or {})}
        await self.create((1, 2, 3), configs, partitions)
        await asyncio.sleep(2)

    def services(self, node_id):
        return self.cluster.processes[_name(node_id)].program.services

    def partition(self, node_id, number=0):
        return self.services(node_id).partitions.get("t", number)

    def log(self, node_id, number=0):
        return self.partition(node_id, number).log

    def writer(self, node_id):
        return self.services(node_id).wal_writers[Sequencer.LEADER]

    def inside(self, node_id, work):
        """Runs a coroutine in a broker's process, and returns a future of its result."""
        process = self.cluster.processes[_name(node_id)]
        return _in_own_loop(process.create_task(work, context=contextvars.Context()))

    async def until_isr(self, *members, timeout_s=60):
        """Waits until the metadata service has this ISR for partition 0."""

        async def has_them():
            return {*(await cluster_steps.stored_partition(self.metadata)).isr} == {*members}

        await eventually(has_them, timeout_s, interval_s=0.2)

    async def elect(self, node_id, number=0):
        """Moves the leadership within the ISR."""
        replicas = self.topic.partitions[number].replicas
        others = tuple(each for each in replicas if each != node_id)
        await self.metadata.reassign({("t", number): (node_id, *others)})
        [result] = await self.metadata.elect_leaders([("t", number)], unclean=False)
        assert result.partition.leader == node_id, result
        await asyncio.sleep(0.5)

    async def expire(self, node_id):
        """Ends a broker's lease. It gets no new one while it is in `faults.fenced`."""
        self.faults.fenced.add(node_id)
        await cluster_steps.stop(self.metadata, node_id)

    def crash(self, node_id, *, loses_disk=False):
        (self.cluster.replace_disk if loses_disk else self.cluster.kill)(_name(node_id))

    async def produce(self, node_id, batch, timeout_s=3):
        """Sends a Produce request with acks=all. Returns the base offset, or None after an error."""
        async with KafkaWire(9092, host=self.cluster.hosts[_name(node_id)]) as wire:
            topic = WireTopic(wire, "t", None)
            error, base_offset = await replicated_brokers.produce(topic, batch, timeout_s=timeout_s)
        return None if error else base_offset

    def send(self, node_id, batch, number=0, *, acks_all=True, connection=0, timeout_s=30):
        """Gives a batch to a broker's WAL writer, and returns a future of its `CommitResult`.

        Batches that are sent without a wait between them reach the writer in one turn of its loop.
        """
        request = WriteRequest(
            connection=connection,
            options=ProduceOptions(acks_all, 9),
            deadline_s=now_s() + timeout_s,
        )

        async def add():
            tip = self.topic.id_of(number)
            write = await self.writer(node_id).add(tip, RecordBatch(batch), request)
            return await write.future()

        return self.inside(node_id, add())

    @property
    def files(self):
        """By WAL file that a writer has stored and the bucket still has, the bytes of its batches."""
        names = {"/".join(key.split("/")[-2:]) for key in self.cluster.bucket.objects}
        return {file: data for file, data in self.faults.uploads.items() if str(file) in names}

    async def collect(self):
        """Raises the floor over every WAL file, and gives the manager time to delete what it may."""
        await self.metadata.raise_wal_floor()
        await asyncio.sleep(2)

    async def drain(self):
        """Collects until no WAL file is left."""
        for _ in range(30):
            await self.collect()
            if not self.files:
                return
        raise AssertionError(f"files remain: {list(self.files)}")

    async def values(self, node_id, number=0):
        """Returns what a consumer of one replica receives. It goes to the leader for tiered records."""
        log, values = self.log(node_id, number), []
        offset = log.log_start_offset
        while offset < log.high_watermark:
            try:
                read = await self.inside(node_id, log.read(offset, 1 << 20))
            except OffsetOutOfRangeError:
                client = Client(self.cluster)
                rest = (await client.read(await client.topic("t"), number, offset)).records
                assert [each.offset for each in rest] == list(range(offset, log.high_watermark))
                return values + [each.value for each in rest]
            for batch in iter_batches(read.records):
                validate_crc(batch)
                assert batch.base_offset == offset
                values += [record.value for record in decode_records(batch)]
                offset = batch.next_offset
        return values

    def batches(self, node_id, number=0):
        """Returns a replica's batches from its files, rather than from the broker's memory."""
        paths = sorted(self.log(node_id, number).directory.glob("*.log"))
        return list(iter_batches(b"".join(path.read_bytes() for path in paths)))

    def tiered_offsets(self, number=0):
        finished = [int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)]
        rows = self.cluster.database.observer.execute(_TIERED_RANGES, finished)
        return {
            offset for of, start, end in rows if of == number for offset in range(start, end + 1)
        }

    def check_files(self):
        """Reports each committed placeholder of partition 0 that is neither tiered nor in a WAL file."""
        tiered, files = self.tiered_offsets(), self.files
        for node_id in (1, 2, 3):
            log = self.log(node_id)
            for batch in filter(is_placeholder, self.batches(node_id)):
                if (
                    log.log_start_offset <= batch.last_offset < log.high_watermark
                    and batch.base_offset not in tiered
                    and coordinates_of(batch).file not in files
                ):
                    detail = f"broker {node_id} needs a deleted file for offset {batch.base_offset}"
                    self.report(rules.Problem(rules.RECORDS, rules.LOST, detail=detail))


def _name(node_id):
    return f"broker-{node_id}"


def _in_own_loop(foreign):
    """Returns a future of the running process that ends as one of another process does."""
    own = asyncio.get_running_loop().create_future()

    def copy(_):
        if not own.done():
            if error := foreign.exception():
                own.set_exception(error)
            else:
                own.set_result(foreign.result())

    foreign.add_done_callback(copy)
    return own
