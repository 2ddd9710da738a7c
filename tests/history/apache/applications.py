"""A plain producer, a read-process-write application, and the consumer that checks.

They start again after any error.
"""

import queue
import time
from concurrent.futures import Future
from contextlib import closing
from functools import partial

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from history.apache.ledger import Attempt, tokens_in, value_of
from history.clients import CLIENT, ClientThreads
from history.cluster import RECOVERY_S
from history.workloads import send_offset

INPUT, RESULTS = "input", "results"
"""No operation deletes from these topics."""

# An application that waits this long starts again.
_CALL_S = 10
_FAILURES = (KafkaException, SystemError, BufferError, TimeoutError)


class Applications:
    """`partitions` has the current count for each topic. Nothing is sent to the topics in `suspended`."""

    def __init__(self, cluster, ledger, partitions):
        self.errors = []
        self.last_failure = None
        self.suspended = set()
        self._bursts = queue.SimpleQueue()
        self._cluster = cluster
        self._ledger = ledger
        self._partitions = partitions
        self._threads = ClientThreads(
            self.errors, *(partial(self._repeat, each) for each in (self._write, self._process))
        )

    def __enter__(self):
        self._threads.start(None)
        return self

    def __exit__(self, *_):
        self._threads.stop()

    def places(self):
        return [
            (topic, number)
            for topic, count in list(self._partitions.items())
            for number in range(count)
            if topic not in self.suspended
        ]

    def burst(self, places, count, padding=0):
        """Has the plain producer send more records. The future is done when all that it has sent is answered."""
        done = Future()
        self._bursts.put((places * count, padding, done))
        return done

    def read_all(self):
        """Returns each partition's (offset, token) pairs, from its start up to a record that is sent from now on."""
        first_new, unread = len(self._ledger.sent), dict.fromkeys(self.places(), OFFSET_BEGINNING)
        logs = {place: [] for place in unread}
        for place, offset, token in self._records(unread):
            logs[place].append((offset, token))
            unread[place] = offset
            if token >= first_new:
                del unread[place]
        assert not unread, f"unreadable after {unread}"
        return logs

    def _records(self, unread):
        deadline = time.monotonic() + RECOVERY_S
        with closing(self._consumer("check")) as consumer:
            consumer.assign([TopicPartition(*place, offset) for place, offset in unread.items()])
            while unread and time.monotonic() < deadline:
                for message in consumer.consume(1000, 0.2):
                    place = message.topic(), message.partition()
                    if not message.error() and place in unread:
                        deadline = time.monotonic() + RECOVERY_S
                        yield place, message.offset(), *tokens_in(message.value())

    def _repeat(self, client, _, stopping):
        while not stopping.wait(0.3):
            try:
                client(stopping)
            except _FAILURES as error:
                self.last_failure = f"{client.__name__}: {error.__cause__ or error!r}"

    def _write(self, stopping):
        """Ends after a burst and is started again, because a topic that is created again knows no producer."""
        # After a timeout, librdkafka would send the rest of a batch again in a new epoch.
        producer = self._producer({"message.timeout.ms": 0})
        while self._bursts.empty() and not stopping.wait(0.5):
            self._send_to_all(producer)
            producer.poll(0.05)
        if not self._bursts.empty():
            places, padding, done = self._bursts.get()
            try:
                for place in places:
                    self._send(producer, place, padding=padding)
                while producer.flush(0.5) and not stopping.is_set():
                    continue
            finally:
                done.set_result(None)

    def _send_to_all(self, producer):
        for place in self.places():
            try:
                self._send(producer, place)
            except KafkaException as error:  # a deleted topic must not stop the others
                if error.args[0].code() not in (
                    KafkaError._UNKNOWN_TOPIC,
                    KafkaError._UNKNOWN_PARTITION,
                ):
                    raise

    def _process(self, stopping):
        producer = self._producer(
            {"transactional.id": "application", "transaction.timeout.ms": 600_000}
        )
        producer.init_transactions(_CALL_S)
        with closing(self._consumer("application")) as consumer:
            [position] = consumer.committed([TopicPartition(INPUT, 0)], _CALL_S)
            if position.error:
                raise KafkaException(position.error)
            consumer.assign([TopicPartition(INPUT, 0, max(position.offset, 0))])
            while not stopping.is_set():
                if (message := consumer.poll(_CALL_S)) is None:
                    raise TimeoutError("no input")
                while not message.error() and not self._transact(producer, consumer, message):
                    continue

    def _transact(self, producer, consumer, message):
        """Returns whether it has committed. Every third is aborted."""
        attempt = Attempt(message.offset())
        self._ledger.attempts.append(attempt)
        producer.begin_transaction()
        for place in self.places():
            if place[0] != INPUT:
                self._send(producer, place, attempt)
        send_offset(
            producer,
            TopicPartition(INPUT, 0, message.offset() + 1),
            consumer.consumer_group_metadata(),
            _CALL_S,
        )
        if producer.flush(_CALL_S):
            raise TimeoutError("not acknowledged")
        # Most operations thus meet an open transaction whose records are all stored.
        time.sleep(1.2)
        if len(self._ledger.attempts) % 3 == 0:
            producer.abort_transaction(_CALL_S)
        else:
            attempt.committed = None
            producer.commit_transaction(_CALL_S)
            attempt.committed = True
        return attempt.committed

    def _send(self, producer, place, attempt=None, padding=0):
        token = self._ledger.send(*place, attempt)
        sent = self._ledger.sent[token]

        def delivered(error, message):
            if error is None:
                sent.offset = -1 if message.offset() is None else message.offset()

        producer.produce(
            place[0],
            value_of(token) + bytes(padding),
            str(token),
            partition=place[1],
            timestamp=int(sent.time_s * 1000),
            on_delivery=delivered,
        )

    def _producer(self, settings):
        """Returns a producer with one request in flight.

        Kafka accepts any first sequence number from a producer that a partition does not know,
        tiered or not. If a broker refuses the first batches and then becomes leader, it appends a
        later one, and librdkafka reports the earlier ones as delivered.
        """
        return Producer(
            CLIENT
            | {"bootstrap.servers": self._cluster.bootstrap, "enable.idempotence": True}
            | {"max.in.flight.requests.per.connection": 1}
            | settings
        )

    def _consumer(self, group):
        own = {
            "group.id": group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "check.crcs": True,
            "fetch.wait.max.ms": 200,
        }
        return Consumer(CLIENT | {"bootstrap.servers": self._cluster.bootstrap} | own)
