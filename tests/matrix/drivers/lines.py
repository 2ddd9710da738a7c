"""The input and output of the Python drivers, which `matrix.fleet` describes."""

import logging
import os
import queue
import sys
import threading
from contextlib import contextmanager
from dataclasses import dataclass, field

TIME_OUT_S = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """`records` and `offsets` are pairs that begin with a partition."""

    should_commit: bool
    records: list[tuple[int, str]]
    offsets: list[tuple[int, int]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """`records` holds the partition and value of what a producer has yet to send.

    `commands` holds a processor's next `Transaction`, or the next group of an administration client.
    """

    bootstrap: str
    name: str
    topic: str
    id: str
    rack: str
    records: queue.SimpleQueue = field(default_factory=queue.SimpleQueue)
    commands: queue.SimpleQueue = field(default_factory=queue.SimpleQueue)

    def sent(self, value, error=None):
        self._report("acked" if error is None else "error", value, error)

    def read(self, value):
        self._report("read", value.decode(), None)

    def saw(self, error):
        self._report("error", "", error)

    def calling(self, call, time_out_s=""):
        self._write("calling", call, time_out_s)

    @contextmanager
    def answering(self):
        """Yields a dictionary for the offsets by partition. Libraries also raise exceptions of Python's own."""
        offsets = {}
        try:
            yield offsets
        except Exception as error:
            logging.getLogger(__name__).exception("the call failed")
            self.saw(error)
        else:
            self._write("done", ",".join(f"{n}:{offset}" for n, offset in offsets.items()), "")

    def _report(self, kind, value, error):
        self._write(kind, value, "" if error is None else " ".join(repr(error).split()))

    def _write(self, kind, value, text):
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
        if command in ("commit", "abort"):
            transaction = Transaction(
                should_commit=command == "commit",
                records=_pairs(words[0], str),
                offsets=_pairs(words[1], int),
            )
            clients[name].commands.put(transaction)
            continue
        if command == "list":
            clients[name].commands.put(words[0])
            continue
        topic, client_id, rack = words
        clients[name] = Client(
            bootstrap=sys.argv[1], name=name, topic=topic, id=client_id, rack=rack
        )
        threading.Thread(target=roles[command], args=[clients[name]], name=name).start()
    os._exit(0)


def _pairs(text, convert):
    pairs = (each.split(":") for each in text.split(","))
    return [(int(partition), convert(value)) for partition, value in pairs]
