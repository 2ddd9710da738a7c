"""Traffic of stock clients during a fault run.

A new kind of topic is a `Workload` with other configs. Other client behaviour is a subclass that
overrides `produce` and, if it promises more, `check`. Add either to `standard_workloads`.
"""

import threading
import time
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from functools import partial

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.wire_transactions import id_coordinated_by
from fixtures.polling import eventually_sync
from history.checker import History, transaction_violations, undelivered, violations
from history.clients import CLIENT, ClientThreads, closing_in_time
from history.cluster import BROKER_IDS, RECOVERY_S
from history.groups import BROKER_PROPERTIES, Groups
from history.hanging import abort_open_transactions, open_transactions

_MAX_IN_FLIGHT = 1000
_GROUP_SILENCE_S = 30
"""Longer than a rebalance or a record lock lasts."""


def standard_workloads():
    return [
        Workload("classic", groups=True, identical_replicas=True),
        Workload(
            "tiered",
            groups=True,
            remote_storage_enable="true",
            segment_ms="4000",
            local_retention_bytes="1",
        ),
        DisklessWorkload(
            "diskless",
            groups=True,
            diskless_enable="true",
            diskless_mode="leader",
            local_retention_bytes="1",
        ),
        TransactionalWorkload("transactions", coordinator=3, identical_replicas=True),
        TransactionalWorkload(
            "diskless-transactions", coordinator=1, diskless_enable="true", diskless_mode="leader"
        ),
    ]


class Workload:
    """One topic, an idempotent acks=all producer and a tailing consumer."""

    coordinated = False
    consumer_id = "tail"

    def __init__(self, topic, *, groups=False, identical_replicas=False, **configs):
        """`configs` has underscores for dots.

        `groups` adds a consumer group and a share group; `identical_replicas` also compares the log files.
        """
        self.topic = topic
        self.broker_properties = BROKER_PROPERTIES if groups else {}
        self.histories = [History() for _ in BROKER_IDS]
        self.errors = []
        self.tiered = bool(configs.keys() & {"remote_storage_enable", "diskless_enable"})
        # Retention is finite so that a wrong clock has something to delete.
        self._configs = {"min_insync_replicas": "2", "retention_ms": "604800000", **configs}
        self._identical_replicas = identical_replicas
        self._groups = Groups(topic, self.histories) if groups else None
        members = (self._groups.consume, self._groups.share) if groups else ()
        self._writer = ClientThreads(self.errors, self.produce)
        self._readers = ClientThreads(self.errors, self._tail, *members)
        self._interrupted = False

    def new_topic(self, configs):
        # Explicit replicas work even while a lease has lapsed on a busy machine.
        replicas = [[*BROKER_IDS[first:], *BROKER_IDS[:first]] for first in range(len(BROKER_IDS))]
        return NewTopic(self.topic, len(replicas), replica_assignment=replicas, config=configs)

    def create(self, bootstrap):
        configs = {key.replace("_", "."): value for key, value in self._configs.items()}
        topic = self.new_topic(configs)
        admin = AdminClient({**CLIENT, "bootstrap.servers": bootstrap})
        admin.create_topics([topic])[self.topic].result(RECOVERY_S)
        if self._groups:
            self._groups.configure(admin, RECOVERY_S)

    @contextmanager
    def running(self, bootstrap):
        """Runs the clients in threads; call `finish` and `check` inside."""
        self._writer.start(bootstrap)
        self._readers.start(bootstrap)
        try:
            yield
        finally:
            self._writer.signal_stop()
            self._readers.stop()
            self._writer.stop()

    def until_progress(self, marks=None):
        """Waits until every partition has acknowledged its mark, by default a value sent from now on."""
        marks = marks or [history.sent for history in self.histories]

        def progressed():
            stuck = [
                number
                for number, (history, mark) in enumerate(zip(self.histories, marks, strict=True))
                if history.acknowledged_until() <= mark
            ]
            assert self.errors or not stuck, f"{self.topic}: partitions {stuck} are unavailable"
            return True

        eventually_sync(progressed, timeout_s=RECOVERY_S)

    def stop_readers(self):
        self._readers.stop()

    def give_up(self, on_disk_until, tiered_until):
        """Records a disaster, given each partition's bounds. Brokers and readers must be stopped.

        The producer is dropped, because a log that lost its end rejects its sequence numbers.
        """
        self._interrupted = True
        self._writer.stop()
        for history, *bounds in zip(self.histories, on_disk_until, tiered_until, strict=True):
            history.at_risk.append(range(history.safe_until(*bounds), history.sent))
            _rewind_tail(history, history.at_risk[-1].start)

    def resume(self, bootstrap):
        """After `give_up`: uses the lost offsets again before the groups return, which hides the loss from them."""
        self._interrupted = False
        marks = [history.sent + len(history.at_risk[-1]) for history in self.histories]
        self._writer.start(bootstrap)
        try:
            self.until_progress(marks)
        finally:
            self._readers.start(bootstrap)

    def expect_rebuild(self):
        """Called before the database loses commits. Only transactions need to know."""

    def resume_after_rebuild(self):
        """Called once the rebuilt cluster is up."""

    def finish(self):
        self._writer.stop()

    def produce(self, bootstrap, stopping):
        producer = self.producer(bootstrap)

        def send(number, history):
            value, history.sent = history.sent, history.sent + 1
            delivered = partial(self._delivered, history)
            producer.produce(self.topic, b"%100d" % value, partition=number, on_delivery=delivered)

        for number, history in enumerate(self.histories):
            for _ in history.at_risk[-1] if history.at_risk else ():
                send(number, history)
        while not stopping.wait(0.2):
            if len(producer) < _MAX_IN_FLIGHT:
                for number, history in 4 * list(enumerate(self.histories)):
                    send(number, history)
            producer.poll(0)
        # Whatever remains unacknowledged may or may not be in the log.
        producer.flush(0 if self._interrupted else 10)

    def producer(self, bootstrap, settings=None):
        return Producer(
            {
                **CLIENT,
                "bootstrap.servers": bootstrap,
                "enable.idempotence": True,
                "message.timeout.ms": 0,
                **(settings or {}),
            }
        )

    def check(self, cluster):
        """Violations as {(partition, kind): examples}."""
        final = self.read_all(cluster.bootstrap)
        self._until_groups_have(final)
        self.stop_readers()
        found = {(None, "client error"): self.errors} if self.errors else {}
        for number, log in enumerate(final):
            for kind, examples in violations(self.histories[number], log).items():
                found[number, kind] = examples
            if self._identical_replicas:
                # A follower may still be fetching an unacknowledged tail.
                logs = [self._stored(cluster, each, number) for each in BROKER_IDS]
                if not all(max(logs, key=len).startswith(each) for each in logs):
                    found[number, "replicas differ"] = [len(each) for each in logs]
        return found

    def read_all(self, bootstrap):
        """Each partition's records as (offset, value) pairs."""
        logs = [[] for _ in self.histories]
        deadline = time.monotonic() + RECOVERY_S
        with closing_in_time(self._consumer(bootstrap)) as consumer:
            # Unlike a fetch, ListOffsets fails while a new leader's high watermark is still behind.
            ends = {
                number: eventually_sync(
                    partial(consumer.get_watermark_offsets, TopicPartition(self.topic, number), 5)
                )[1]
                for number in range(len(logs))
            }
            while ends:
                assert time.monotonic() < deadline, f"{self.topic}: cannot read up to {ends}"
                for message in self._poll(consumer, logs):
                    if message.offset() >= ends.get(message.partition(), 0):
                        ends.pop(message.partition(), None)
        return logs

    def _until_groups_have(self, logs):
        """Gives up when deliveries cease."""

        def deliveries():
            return sum(len(got) for each in self.histories for got in each.delivered.values())

        count, changed = deliveries(), time.monotonic()
        deadline = changed + RECOVERY_S
        while time.monotonic() < min(changed + _GROUP_SILENCE_S, deadline) and any(
            undelivered(history, log, group)
            for history, log in zip(self.histories, logs, strict=True)
            for group in history.delivered
        ):
            time.sleep(0.5)
            if deliveries() != count:
                count, changed = deliveries(), time.monotonic()

    def _stored(self, cluster, broker_id, number):
        folder = cluster.log_dir(broker_id) / f"{self.topic}-{number}"
        return b"".join(path.read_bytes() for path in sorted(folder.glob("*.log")))

    def _delivered(self, history, error, message):
        if error is not None:
            self.errors.append(str(error))
        else:
            history.acknowledged.append((message.offset(), int(message.value())))

    def _tail(self, bootstrap, stopping):
        offsets = [each.consumed[-1][0] + 1 if each.consumed else 0 for each in self.histories]
        with closing_in_time(self._consumer(bootstrap, offsets)) as consumer:
            while not stopping.is_set():
                self._poll(consumer, [history.consumed for history in self.histories])

    def _consumer(self, bootstrap, offsets=None):
        consumer = Consumer(
            {
                **CLIENT,
                "bootstrap.servers": bootstrap,
                "client.id": self.consumer_id,
                "group.id": self.topic,
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "earliest",
                "check.crcs": True,
            }
        )
        offsets = offsets or [0] * len(self.histories)
        consumer.assign([TopicPartition(self.topic, *each) for each in enumerate(offsets)])
        return consumer

    def _poll(self, consumer, logs):
        """Appends records to their partition's log and returns the end-of-partition events."""
        ends = []
        for message in consumer.consume(1000, 0.2):
            if message.error() is None:
                logs[message.partition()].append((message.offset(), int(message.value())))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ends.append(message)
        return ends


class DisklessWorkload(Workload):
    """Produces through one zone's broker, so most commits go to another broker."""

    def producer(self, bootstrap, settings=None):
        return super().producer(bootstrap, {"client.id": "diskless_az=zone-2", **(settings or {})})

    def check(self, cluster):
        """Reads the log only after the WAL files of all topics of its mode are deleted."""

        def keys():
            found = cluster.wal_keys()
            return [each for each in found if ("-coordinated/" in each) == self.coordinated]

        deadline = time.monotonic() + RECOVERY_S
        while (left := keys()) and time.monotonic() < deadline:
            time.sleep(0.5)
        return super().check(cluster) | ({(None, "WAL files remain"): left} if left else {})


class TransactionalWorkload(Workload):
    """Each transaction writes its number to every partition and to a group offset. Every third is aborted."""

    def __init__(self, topic, *, coordinator, **options):
        super().__init__(topic, **options)
        self._transactional_id = id_coordinated_by(coordinator)
        self._aborted = set()
        self._at_risk_from = None
        self._recovered = threading.Event()

    def until_progress(self, marks=None):
        """The open transaction counts, because each takes about a second."""
        super().until_progress(marks or [max(0, each.sent - 1) for each in self.histories])

    def give_up(self, on_disk_until, tiered_until):
        """The producer runs on, so its current transaction meets the logs that lost their ends."""
        bounds = zip(self.histories, on_disk_until, tiered_until, strict=True)
        self._interrupt([history.safe_until(*each) for history, *each in bounds])
        for history, first in zip(self.histories, self._at_risk_from, strict=True):
            _rewind_tail(history, first)

    def resume(self, bootstrap):
        self._readers.start(bootstrap)
        self.resume_after_rebuild()

    def expect_rebuild(self):
        """A rebuild discards decisions, so a commit whose markers are incomplete hangs and is aborted."""
        self._interrupt([history.acknowledged_until() for history in self.histories])

    def resume_after_rebuild(self):
        self._recovered.set()
        eventually_sync(lambda: self.errors or not self._at_risk_from, timeout_s=RECOVERY_S)

    def produce(self, bootstrap, stopping):
        with closing_in_time(self._consumer(bootstrap)) as consumer:
            group = consumer.consumer_group_metadata()
        producer = self._initialized(bootstrap)
        while not stopping.is_set():
            if self._at_risk_from:
                if self._recovered.wait(0.1):
                    del producer
                    producer = self._restarted(bootstrap, group)
                continue
            try:
                self._transact(producer, group)
            except (KafkaException, SystemError) as error:
                if self._at_risk_from:
                    continue
                if isinstance(error, SystemError) or error.args[0].fatal():
                    raise
                # A commit that failed may have either outcome, but only one.
                producer = self._initialized(bootstrap)
        # Returns only when the last transaction has all its markers.
        self._initialized(bootstrap)

    def check(self, cluster):
        with closing_in_time(self._consumer(cluster.bootstrap)) as consumer:
            [committed] = eventually_sync(
                lambda: consumer.committed([TopicPartition(self.topic, 0)], 10)
            )
        found = transaction_violations(
            self.read_all(cluster.bootstrap), self._aborted, committed.offset, self.histories
        )
        # The transaction that was open during a disaster may commit after earlier ones were lost.
        common = {key: each for key, each in super().check(cluster).items() if key[1] != "hole"}
        return common | {(None, kind): each for kind, each in found.items()}

    def _interrupt(self, safe_until):
        self._recovered.clear()
        # A commit is acknowledged before its markers are written; only the next transaction proves them.
        self._at_risk_from = [max(0, each - 1) for each in safe_until]

    def _restarted(self, bootstrap, group):
        """Restarts the application, and then aborts what hangs, as docs/use/transactions.md says."""
        for history, first in zip(self.histories, self._at_risk_from, strict=True):
            history.at_risk.append(range(first, history.sent))
        where = bootstrap, self.topic, len(self.histories)
        producer = self._initialized(bootstrap)
        [hanging] = eventually_sync(lambda: [open_transactions(*where)], RECOVERY_S, 0.5)
        if hanging:
            # The operator is slower than the application, whose next transaction must not decide these.
            with suppress(KafkaException, SystemError):
                self._transact(producer, group, timeout_s=3)
            producer = self._initialized(bootstrap)
            eventually_sync(lambda: abort_open_transactions(*where), RECOVERY_S, 0.2)
        self._at_risk_from = None
        return producer

    def _initialized(self, bootstrap):
        producer = self.producer(
            bootstrap,
            {"transactional.id": self._transactional_id, "transaction.timeout.ms": 600_000},
        )
        producer.init_transactions(RECOVERY_S)
        return producer

    def _transact(self, producer, group, timeout_s=30):
        value = self.histories[0].sent
        self._aborted.add(value)
        producer.begin_transaction()
        for history in self.histories:
            history.sent = value + 1
        offsets = {}

        def delivered(_, message):
            offsets[message.partition()] = message.offset()

        for number in range(len(self.histories)):
            producer.produce(self.topic, b"%100d" % value, partition=number, on_delivery=delivered)
        send_offset(producer, TopicPartition(self.topic, 0, value + 1), group)
        # Pacing here makes most faults hit an open transaction.
        time.sleep(0.3)
        if value % 3 == 2:
            producer.flush(timeout_s)
            producer.abort_transaction(timeout_s)
            return
        self._aborted.remove(value)
        producer.commit_transaction(timeout_s)
        for number, history in enumerate(self.histories):
            history.acknowledged.append((offsets.get(number), value))


def _rewind_tail(history, value):
    """Makes the tailing consumer read again from this value on, as after it detected a truncation."""
    history.consumed[:] = [each for each in history.consumed if each[1] < value]


def send_offset(producer, offset, group, timeout_s=30):
    """Enforces the timeout, which librdkafka does not do while it waits for the group coordinator.

    It also keeps waiting for a coordinator that has stopped, so a missing broker ends the wait early.
    """
    outcome = Future()

    def send():
        try:
            outcome.set_result(producer.send_offsets_to_transaction([offset], group, timeout_s))
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=send, daemon=True).start()
    deadline = time.monotonic() + timeout_s + 5
    while not wait([outcome], 5).done:
        if time.monotonic() > deadline or _lacks_a_broker(producer):
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
    outcome.result()


def _lacks_a_broker(producer):
    """False while no broker answers, so that a transaction stays open through a full outage."""
    try:
        return len(producer.list_topics(timeout=2).brokers) < len(BROKER_IDS)
    except KafkaException:
        return False
