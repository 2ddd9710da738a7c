"""The input and output of the Python drivers, which `matrix.fleet` describes."""

import logging
import os
import queue
import sys
import threading
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """`records` holds the partition and value of what a producer has yet to send."""

    bootstrap: str
    name: str
    topic: str
    id: str
    rack: str
    records: queue.SimpleQueue = field(default_factory=queue.SimpleQueue)

    def sent(self, value, error=None):
        self._report("acked" if error is None else "error", value, error)

    def read(self, value):
        self._report("read", value.decode(), None)

    def saw(self, error):
        self._report("error", "", error)

    def _report(self, kind, value, error):
        text = "" if error is None else " ".join(repr(error).split())
        # One write, so that the lines of threads do not mix.
        os.write(sys.stdout.fileno(), f"{kind}\t{self.name}\t{value}\t{text}\n".encode())


def serve(**roles):
    """Runs each client in a thread, with the function of its role, until the input ends."""
    logging.basicConfig(format="%(asctime)s %(threadName)s %(name)s %(message)s")
    clients = {}
    for line in sys.stdin:
        command, name, *words = line.rstrip("\n").split("\t")
        if command == "send":
            clients[name].records.put((int(words[0]), words[1]))
            continue
        topic, client_id, rack = words
        clients[name] = Client(
            bootstrap=sys.argv[1], name=name, topic=topic, id=client_id, rack=rack
        )
        threading.Thread(target=roles[command], args=[clients[name]], name=name).start()
    os._exit(0)
