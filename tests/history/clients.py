"""What the workloads' clients share: settings, and threads that can be stopped and started again."""

import threading
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import KafkaException

CLIENT = {
    "reconnect.backoff.max.ms": 300,
    "retry.backoff.max.ms": 300,
    "topic.metadata.refresh.interval.ms": 1000,
    "log_level": 0,
}


class ClientThreads:
    """Runs each `client(bootstrap, stopping)` in a thread, and appends its fatal error to `errors`."""

    def __init__(self, errors, *clients):
        self._errors = errors
        self._clients = clients
        self._stopping = threading.Event()
        self._running = []

    def start(self, bootstrap):
        self._stopping.clear()
        threads = ThreadPoolExecutor()
        self._running = [threads.submit(self._guarded, each, bootstrap) for each in self._clients]
        threads.shutdown(wait=False)

    def signal_stop(self):
        self._stopping.set()

    def stop(self):
        self.signal_stop()
        running, self._running = self._running, []
        for client in running:
            client.result()

    def _guarded(self, client, bootstrap):
        try:
            client(bootstrap, self._stopping)
        except (KafkaException, SystemError, AssertionError) as error:
            # confluent-kafka wraps a fatal error raised during a callback in a SystemError.
            self._errors.append(repr(error.__cause__ if isinstance(error, SystemError) else error))
