"""Traffic of stock clients during a fault run.

A new kind of topic is a `Workload` with other configs. Other client behaviour is a subclass that
overrides `produce` and, if it promises more, `check`. Add either to `standard_workloads`.
"""

import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually_sync
from fixtures.wire_transactions import id_coordinated_by
from history.checker import History, transaction_violations, violations
from history.cluster import BROKER_IDS, RECOVERY_S

_CLIENT = {
    "reconnect.backoff.max.ms": 300,
    "retry.backoff.max.ms": 300,
    "topic.metadata.refresh.interval.ms": 1000,
    "log_level": 0,
}
_MAX_IN_FLIGHT = 1000


def standard_workloads():
    return [
        Workload("classic", identical_replicas=True),
        Workload(
            "tiered", remote_storage_enable="true", segment_ms="4000", local_retention_bytes="1"
        ),
        DisklessWorkload("diskless", diskless_enable="true", local_retention_bytes="1"),
        TransactionalWorkload("transactions", coordinator=3, identical_replicas=True),
        TransactionalWorkload("diskless-transactions", coordinator=1, diskless_enable="true"),
    ]


class Workload:
    """One topic, an idempotent acks=all producer and a tailing consumer."""

    def __init__(self, topic, *, identical_replicas=False, broker_properties=None, **configs):
        """`configs` has underscores for dots; `identical_replicas` also compares the log files."""
        self.topic = topic
        self.broker_properties = broker_properties or {}
        self.histories = [History() for _ in BROKER_IDS]
        self.errors = []
        self.stopping = threading.Event()
        self._configs = {"min_insync_replicas": "2", "retention_ms": "-1", **configs}
        self._identical_replicas = identical_replicas
        self._max_in_flight = _MAX_IN_FLIGHT

    def create(self, bootstrap):
        # Explicit replicas work even while a lease has lapsed on a busy machine.
        replicas = [[*BROKER_IDS[first:], *BROKER_IDS[:first]] for first in range(len(BROKER_IDS))]
        configs = {key.replace("_", "."): value for key, value in self._configs.items()}
        topic = NewTopic(self.topic, len(replicas), replica_assignment=replicas, config=configs)
        admin = AdminClient({**_CLIENT, "bootstrap.servers": bootstrap})
        admin.create_topics([topic])[self.topic].result(RECOVERY_S)

    @contextmanager
    def running(self, bootstrap):
        """Runs the clients in threads; call `finish` first to let the producer flush."""
        with ThreadPoolExecutor() as threads:
            self._clients = [
                threads.submit(self._guarded, each, bootstrap)
                for each in (self.produce, self._tail)
            ]
            try:
                yield
            finally:
                self.stopping.set()

    def expect_full_restart(self, *, expected):
        """Suspends pipelining if segments roll during the run; in effect after `until_progress`.

        A restarted leader knows only each producer's last batch before the roll, and rejects
        the retry of an earlier one (docs/limits.md).
        """
        rolls = self._configs.keys() & {"segment_ms", "diskless_enable"}
        self._max_in_flight = 1 if expected and rolls else _MAX_IN_FLIGHT

    def until_progress(self):
        """Waits until every partition has acknowledged a record sent from now on."""
        marks = [(history, history.sent) for history in self.histories]

        def progressed():
            stuck = [
                number
                for number, (history, mark) in enumerate(marks)
                if not history.acknowledged or history.acknowledged[-1][1] < mark
            ]
            assert self.errors or not stuck, f"{self.topic}: partitions {stuck} are unavailable"
            return True

        eventually_sync(progressed, timeout_s=RECOVERY_S)

    def finish(self):
        self.stopping.set()
        for client in self._clients:
            client.result()

    def produce(self, bootstrap):
        producer = self.producer(bootstrap)
        while not self.stopping.wait(0.04):
            if len(producer) < self._max_in_flight:
                for number, history in enumerate(self.histories):
                    value, history.sent = history.sent, history.sent + 1
                    producer.produce(
                        self.topic,
                        b"%100d" % value,
                        partition=number,
                        on_delivery=partial(self._delivered, history),
                    )
            producer.poll(0)
        # Whatever remains unacknowledged may or may not be in the log.
        producer.flush(10)

    def producer(self, bootstrap, settings=None):
        return Producer(
            {
                **_CLIENT,
                "bootstrap.servers": bootstrap,
                "enable.idempotence": True,
                "message.timeout.ms": 0,
                **(settings or {}),
            }
        )

    def check(self, cluster):
        """Violations as {(partition, kind): examples}."""
        found = {(None, "client error"): self.errors} if self.errors else {}
        for number, log in enumerate(self.read_all(cluster.bootstrap)):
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
        with closing(self._consumer(bootstrap)) as consumer:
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

    def _stored(self, cluster, broker_id, number):
        folder = cluster.log_dir(broker_id) / f"{self.topic}-{number}"
        return b"".join(path.read_bytes() for path in sorted(folder.glob("*.log")))

    def _guarded(self, client, bootstrap):
        try:
            client(bootstrap)
        except (KafkaException, SystemError) as error:
            # confluent-kafka wraps a fatal error raised during a callback in a SystemError.
            self.errors.append(repr(error.__cause__ or error))

    def _delivered(self, history, error, message):
        if error is not None:
            self.errors.append(str(error))
        else:
            history.acknowledged.append((message.offset(), int(message.value())))

    def _tail(self, bootstrap):
        with closing(self._consumer(bootstrap)) as consumer:
            while not self.stopping.is_set():
                self._poll(consumer, [history.consumed for history in self.histories])

    def _consumer(self, bootstrap):
        consumer = Consumer(
            {
                **_CLIENT,
                "bootstrap.servers": bootstrap,
                "group.id": self.topic,
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "earliest",
                "check.crcs": True,
            }
        )
        consumer.assign(
            [TopicPartition(self.topic, number, 0) for number in range(len(self.histories))]
        )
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
        """Reads the log only after the WAL prefix has emptied."""
        deadline = time.monotonic() + RECOVERY_S
        while (left := cluster.wal_keys()) and time.monotonic() < deadline:
            time.sleep(0.5)
        return super().check(cluster) | ({(None, "WAL files remain"): left} if left else {})


class TransactionalWorkload(Workload):
    """Each transaction writes its number to every partition and to a group offset. Every third is aborted."""

    def __init__(self, topic, *, coordinator, **options):
        super().__init__(topic, **options)
        self._transactional_id = id_coordinated_by(coordinator)
        self._aborted = set()

    def produce(self, bootstrap):
        with closing(self._consumer(bootstrap)) as consumer:
            group = consumer.consumer_group_metadata()
        producer = self._initialized(bootstrap)
        while not self.stopping.is_set():
            try:
                self._transact(producer, group)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                # A commit that failed may have either outcome, but only one.
                producer = self._initialized(bootstrap)
        # Returns only when the last transaction has all its markers.
        self._initialized(bootstrap)

    def check(self, cluster):
        with closing(self._consumer(cluster.bootstrap)) as consumer:
            [committed] = eventually_sync(
                lambda: consumer.committed([TopicPartition(self.topic, 0)], 10)
            )
        found = transaction_violations(
            self.read_all(cluster.bootstrap), self._aborted, committed.offset
        )
        return super().check(cluster) | {(None, kind): each for kind, each in found.items()}

    def _initialized(self, bootstrap):
        producer = self.producer(
            bootstrap,
            {"transactional.id": self._transactional_id, "transaction.timeout.ms": 600_000},
        )
        producer.init_transactions(RECOVERY_S)
        return producer

    def _transact(self, producer, group):
        value = self.histories[0].sent
        self._aborted.add(value)
        producer.begin_transaction()
        for history in self.histories:
            history.sent = value + 1
        for number in range(len(self.histories)):
            producer.produce(self.topic, b"%100d" % value, partition=number)
        _send_offset(producer, TopicPartition(self.topic, 0, value + 1), group)
        # Pacing here makes most faults hit an open transaction.
        self.stopping.wait(0.2)
        if value % 3 == 2:
            producer.flush(30)
            producer.abort_transaction(30)
            return
        self._aborted.remove(value)
        producer.commit_transaction(30)
        for history in self.histories:
            history.acknowledged.append((None, value))


def _send_offset(producer, offset, group):
    """Enforces the timeout, which librdkafka does not do while it waits for the group coordinator."""
    outcome = Future()

    def send():
        try:
            outcome.set_result(producer.send_offsets_to_transaction([offset], group, 30))
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=send, daemon=True).start()
    try:
        outcome.result(35)
    except TimeoutError:
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT)) from None
