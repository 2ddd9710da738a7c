"""What each producer and consumer of the matrix has sent, read and reported."""

import time
from dataclasses import dataclass, field

PARTITIONS = range(4)
ZONE = "b"
"""The zone of the clients that name one, and of the brokers that the events hit."""


@dataclass(slots=True, kw_only=True)
class Record:
    value: str
    partition: int
    sent_s: float
    acked_s: float | None = None
    has_failed: bool = False


@dataclass(kw_only=True, eq=False)
class Client:
    """`role` is the driver's command. `placement` is `anywhere`, `zone` (in the client id) or `rack`."""

    library: str
    role: str
    pace: str
    placement: str
    copy: int = 0
    errors: list[str] = field(default_factory=list)

    @property
    def name(self):
        return f"{self.library}.{self.pace}.{self.role}.{self.placement}.{self.copy}"

    @property
    def topic(self):
        """Consumers of the quiet topic ignore the records of other libraries."""
        return self.library if self.pace == "busy" else "quiet"

    @property
    def command(self):
        client_id = f"{self.name},diskless_az={ZONE}" if self.placement == "zone" else self.name
        return self.role, self.name, self.topic, client_id, ZONE if self.placement == "rack" else ""


@dataclass(kw_only=True, eq=False)
class Producer(Client):
    records: dict[str, Record] = field(default_factory=dict)

    def new_record(self, partition):
        value = f"{self.name}.{len(self.records)}"
        self.records[value] = Record(value=value, partition=partition, sent_s=time.monotonic())
        return self.records[value]

    def hear(self, kind, value, text):
        if kind == "acked":
            self.records[value].acked_s = time.monotonic()
        else:
            self.records[value].has_failed = True
            self.errors.append(text)

    def acked(self):
        return [each for each in self.records.values() if each.acked_s is not None]

    def unanswered(self):
        return [r for r in self.records.values() if r.acked_s is None and not r.has_failed]

    def unwritten_partitions(self, since_s):
        """Those that have acknowledged no record that was sent since then."""
        return set(PARTITIONS) - {each.partition for each in self.acked() if each.sent_s >= since_s}

    def behind(self, since_s):
        """The partitions that it still waits for."""
        return self.unwritten_partitions(since_s) | {each.partition for each in self.unanswered()}

    def longest_pause_s(self, since_s):
        """From sending a record until it, or a later one of its partition, is acknowledged."""
        next_ack_s, longest_s = dict.fromkeys(PARTITIONS, time.monotonic()), 0.0
        for each in reversed(self.records.values()):
            if each.acked_s is not None:
                next_ack_s[each.partition] = min(next_ack_s[each.partition], each.acked_s)
            if each.sent_s >= since_s:
                longest_s = max(longest_s, next_ack_s[each.partition] - each.sent_s)
        return longest_s


@dataclass(kw_only=True, eq=False)
class Consumer(Client):
    """The only member of its group, which reads what `producers` write."""

    producers: list[Producer]
    read_s: dict[str, float] = field(default_factory=dict)

    def hear(self, kind, value, text):
        if kind == "read":
            self.read_s.setdefault(value, time.monotonic())
        else:
            self.errors.append(text)

    def behind(self, since_s):
        """The partitions with an acknowledged record that it has not read."""
        return {each.partition for each in self._due(since_s) if each.value not in self.read_s}

    def longest_pause_s(self, since_s):
        """From the acknowledgement of a record until it is read."""
        now_s = time.monotonic()
        waits_s = [self.read_s.get(r.value, now_s) - r.acked_s for r in self._due(since_s)]
        return max([0.0, *waits_s])

    def _due(self, since_s):
        return [r for each in self.producers for r in each.acked() if r.sent_s >= since_s]


def clients_of(library):
    """The consumers of each pace read what the producers of that pace write."""
    clients = []
    for pace in ("busy", "quiet"):
        own = {"library": library.name, "pace": pace}
        producers = [
            Producer(role="producer", placement=each, **own) for each in ("anywhere", "zone")
        ]
        placements = ["anywhere", "zone", *(["rack"] if library.has_rack else [])]
        clients += producers
        clients += [
            Consumer(role="consumer", placement=each, producers=producers, copy=copy, **own)
            for each in placements
            for copy in range(library.consumer_copies)
        ]
    if "transactional" in library.roles:
        own = {"library": f"{library.name}-transactions", "pace": "busy", "placement": "anywhere"}
        producer = Producer(role="transactional", **own)
        clients += [producer, Consumer(role="consumer", producers=[producer], **own)]
    return clients
