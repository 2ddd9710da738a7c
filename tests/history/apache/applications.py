"""The applications of `history.operations` with current timestamps and bursts, and consumers that run throughout."""

import queue
import threading
from collections import defaultdict
from concurrent.futures import Future
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from history.clients import CLIENT, ClientThreads
from history.cluster import RECOVERY_S
from history.operations.applications import Applications
from history.operations.ledger import tokens_in


class KafkaApplications(Applications):
    """Nothing is sent to the topics in `suspended`."""

    age_ms = 0

    def __init__(self, cluster, ledger, partitions):
        super().__init__(cluster, ledger, partitions)
        self.suspended = set()
        self._bursts = queue.SimpleQueue()

    def places(self):
        return [place for place in super().places() if place[0] not in self.suspended]

    def burst(self, places, count, padding=0):
        """Has the plain producer send more records. The future is done when all that it has sent is answered."""
        done = Future()
        self._bursts.put((places * count, padding, done))
        return done

    def read_all(self):
        """Returns each partition's (offset, token) pairs, from its start up to a record that is sent from now on."""
        first_new, unread = len(self._ledger.sent), dict.fromkeys(self.places(), OFFSET_BEGINNING)
        logs = {place: [] for place in unread}
        for place, offset, token in self._records(unread, {}, RECOVERY_S):
            logs[place].append((offset, token))
            unread[place] = offset
            if token >= first_new:
                del unread[place]
        assert not unread, f"unreadable after {unread}"
        return logs

    def _producer(self, settings):
        """Returns a producer with one request in flight.

        Kafka accepts any first sequence number from a producer that a partition does not know, tiered or not. If a broker refuses
        the first batches and then becomes leader, it appends a later one, and librdkafka reports the earlier ones as delivered.
        """
        return super()._producer({"max.in.flight.requests.per.connection": 1} | settings)

    def _write(self, stopping):
        """Ends after a burst and is started again, because a topic that is created again knows no producer."""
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


class RunningConsumer:
    """One read_committed consumer for a whole run, of the partitions that `places()` returns.

    `received` has the (offset, token) pairs of each partition.
    """

    def __init__(self, bootstrap, places):
        self.errors = []
        self.last_failure = None
        self.received = defaultdict(list)
        self._bootstrap = bootstrap
        self._places = places
        self._positions = {}
        self._restarting = threading.Lock()
        self._thread = None

    def __enter__(self):
        self._thread = ClientThreads(self.errors, self._consume)
        self._thread.start(self._bootstrap)
        return self

    def __exit__(self, *_):
        self._thread.stop()

    def restart(self, rewound):
        """Starts a new client, which reads these partitions from their beginning and continues in the others."""
        with self._restarting:
            self.__exit__()
            for place in rewound:
                self._positions.pop(place, None)
            self.__enter__()

    def last_token(self, place):
        return max((token for _, token in self.received[place][-10:]), default=-1)

    def _consume(self, bootstrap, stopping):
        settings = {
            "bootstrap.servers": bootstrap,
            "group.id": "running",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "check.crcs": True,
        }
        assigned = set()
        with closing(Consumer(CLIENT | settings)) as consumer:
            while not stopping.is_set():
                if added := set(self._places()) - assigned:
                    starts = [
                        TopicPartition(*place, self._positions.get(place, OFFSET_BEGINNING))
                        for place in added
                    ]
                    consumer.incremental_assign(starts)
                    assigned |= added
                for message in consumer.consume(1000, 0.2):
                    if message.error():
                        self.last_failure = message.error()
                    else:
                        place = message.topic(), message.partition()
                        self.received[place].append((message.offset(), *tokens_in(message.value())))
                        self._positions[place] = message.offset() + 1
