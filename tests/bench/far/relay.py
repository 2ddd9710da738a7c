"""A loopback relay, in its own process, that models a distant store. The model can change at run time."""

import multiprocessing
import random
import socket
import threading
import time
from contextlib import contextmanager, suppress
from typing import NamedTuple

_BURST_S = 0.005
_SLOW_FACTOR = 10
_PROCESSES = multiprocessing.get_context("spawn")


class Model(NamedTuple):
    """Delay per request and bandwidth per connection; one request in `slow_one_in` takes ten times as long.

    With `only_wal_puts`, the slow ones are drawn from the uploads of WAL files.
    """

    delay_s: float
    bytes_per_s: float
    slow_one_in: int = 0
    only_wal_puts: bool = False


NEAR = Model(0, float("inf"))
FAR = Model(0.040, 85e6)
SLOW = FAR._replace(slow_one_in=50)


class Relay:
    def __init__(self):
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._model = _PROCESSES.Array("d", NEAR, lock=False)
        self._gets = _PROCESSES.Value("q")
        self._received = _PROCESSES.Value("q")
        self._wal_puts = _PROCESSES.Array("q", 2, lock=False)

    def use(self, model):
        self._model[:] = model

    def counts(self):
        """GET requests, including listings, and response bytes so far."""
        return self._gets.value, self._received.value

    def wal_puts(self):
        """PUT requests for WAL files so far, and the different files among them."""
        return tuple(self._wal_puts)

    @contextmanager
    def forwarding_to(self, port):
        process = _PROCESSES.Process(target=self._serve, args=(port,), daemon=True)
        with self._listener:
            process.start()
            try:
                yield
            finally:
                process.terminate()
                process.join()

    def _serve(self, port):
        self._random, self._factors, self._wal_files = random.Random(1), [], set()
        while True:
            client, _ = self._listener.accept()
            threading.Thread(target=self._connect, args=(client, port), daemon=True).start()

    def _begin_request(self, head):
        """Count a request and return its model. Slow ones are drawn without replacement."""
        delay_s, bytes_per_s, one_in, only_wal_puts = self._model
        with self._gets.get_lock():
            if head.startswith(b"PUT ") and b"/wal/" in head:
                self._wal_files.add(head.split()[1])
                self._wal_puts[:] = self._wal_puts[0] + 1, len(self._wal_files)
            elif only_wal_puts:
                one_in = 0
            self._gets.value += head.startswith(b"GET ") and b"/_aquifer/" not in head
            if one_in and not self._factors:
                self._factors = [_SLOW_FACTOR] + [1] * (int(one_in) - 1)
                self._random.shuffle(self._factors)
            factor = self._factors.pop() if one_in else 1
        return Model(delay_s * factor, bytes_per_s / factor)

    def _connect(self, client, port):
        is_idle, model = True, NEAR

        def on_request(data):
            nonlocal is_idle, model
            if is_idle:
                is_idle, model = False, self._begin_request(bytes(data[:100]))
                time.sleep(model.delay_s)
            return model.bytes_per_s

        def on_response(data):
            nonlocal is_idle
            is_idle = data[:12] != b"HTTP/1.1 100"
            with self._received.get_lock():
                self._received.value += len(data)
            return model.bytes_per_s

        with client, suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            responses = threading.Thread(target=_pump, args=(server, client, on_response))
            responses.start()
            _pump(client, server, on_request)
            responses.join()


def _pump(source, sink, rate_of):
    buffer, due_s = memoryview(bytearray(1 << 19)), 0.0
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while size := source.recv_into(buffer):
            bytes_per_s = rate_of(buffer[:size])
            now_s = time.monotonic()
            due_s = max(due_s, now_s - _BURST_S) + size / bytes_per_s
            if due_s > now_s:
                time.sleep(due_s - now_s)
            sink.sendall(buffer[:size])
    for each in (source, sink):
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
