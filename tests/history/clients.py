"""What the workloads' clients share: settings, and threads that can be stopped and started again."""

import threading
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager

from confluent_kafka import KafkaException

CLIENT = {
    "reconnect.backoff.max.ms": 300,
    "retry.backoff.max.ms": 300,
    "topic.metadata.refresh.interval.ms": 1000,
    "log_level": 0,
}


@contextmanager
def closing_in_time(consumer, timeout_s=30):
    """Closes a consumer, or abandons it: after faults, librdkafka's `close` may never return, even
    when no broker runs.
    """
    try:
        yield consumer
    finally:
        outcome = Future()

        def close():
            try:
                outcome.set_result(consumer.close())
            except Exception as error:
                outcome.set_exception(error)

        threading.Thread(target=close, daemon=True).start()
        if wait([outcome], timeout_s).done:
            outcome.result()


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
