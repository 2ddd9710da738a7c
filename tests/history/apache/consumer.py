"""A consumer that runs throughout."""

import threading
from collections import defaultdict
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from history.apache.ledger import tokens_in
from history.clients import CLIENT, ClientThreads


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
