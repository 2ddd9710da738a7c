"""Stock clients that keep writing and reading, and know how long they had to wait."""

import asyncio
import hashlib
import itertools
import os
import random
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from time import monotonic

from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually_sync
from fixtures.supervised import skip_unless_ci

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
LEADER_BASED = {"diskless.enable": "true", "diskless.mode": "leader"}
JVM = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
# docs/operate/network.md recommends these.
TIME_OUTS = {
    "librdkafka": {
        "socket.timeout.ms": 3000,
        "socket.connection.setup.timeout.ms": 1000,
        "topic.metadata.refresh.interval.ms": 2000,
        "reconnect.backoff.max.ms": 1000,
    },
    "java": {
        "request.timeout.ms": 3000,
        "socket.connection.setup.timeout.ms": 1000,
        "socket.connection.setup.timeout.max.ms": 1000,
    },
}
_DRIVERS = Path(__file__).parents[1] / "matrix/drivers"
_PARTITIONS = 6


def installed_kafka():
    try:
        return asyncio.run(install())
    except KafkaUnavailableError as error:
        skip_unless_ci("Apache Kafka", error)


class _Traffic(ExitStack):
    def __init__(self, bootstrap, topic):
        super().__init__()
        self.name, self._stopped = topic.topic, threading.Event()
        self._client = {"bootstrap.servers": bootstrap, "log_level": 0}
        admin = AdminClient(self._client)
        eventually_sync(
            lambda: len(admin.list_topics(timeout=10).brokers) > bootstrap.count(","),
            interval_s=0.5,
        )
        admin.create_topics([topic])[self.name].result(60)

    def _run(self, work):
        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        self.callback(thread.join)
        self.callback(self._stopped.set)

    def _reader(self, settings):
        own = {"group.id": "none", "enable.auto.commit": False}
        return closing(Consumer(self._client | own | settings))


class Load(_Traffic):
    """An idempotent or transactional producer of five records a second, and a member of a group that reads them."""

    def __init__(
        self, cluster, name, config, *, library="librdkafka", role="producer", replicas=-1
    ):
        super().__init__(cluster.bootstrap, NewTopic(name, _PARTITIONS, replicas, config=config))
        self._sent_s, self._acked_s, self._read_s, self._failed = [], {}, {}, {}
        self._role = role
        program = sys.executable, _DRIVERS / "with_librdkafka.py"
        if library == "java":
            program = installed_kafka().argv(str(_DRIVERS / "Driver.java"), jvm=JVM)
        settings = TIME_OUTS[library] | {"enable.idempotence": "true"}
        properties = "\n".join(f"{key}={value}" for key, value in settings.items())
        with (cluster.root / "logs" / f"{name}.log").open("w") as log:
            driver = subprocess.Popen(
                [*program, cluster.bootstrap],
                env=os.environ | {"CLIENT_PROPERTIES": properties},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                bufsize=1,
            )
        self._driver = self.enter_context(driver)
        for command in (role, "consumer"):
            driver.stdin.write(f"{command}\t{name}.{command}\t{name}\t{name}\t\n")
        self._run(self._listen)
        self.callback(driver.kill)
        self._run(self._write)

    def has_passed(self, moment_s):
        """Whether every earlier record has arrived, and a later one in each partition."""
        sent_s = list(self._sent_s)
        first = sum(sent < moment_s for sent in sent_s)
        arrived = self._acked_s.keys() & self._read_s.keys()
        partitions = {number % _PARTITIONS for number in arrived if number >= first}
        return len(partitions) == _PARTITIONS and arrived.union(self._failed).issuperset(
            range(first)
        )

    def pauses(self, since_s):
        """The longest time from a send until the record was both acknowledged and read."""
        now_s = monotonic()
        waits = (
            max(self._acked_s.get(number, now_s), self._read_s.get(number, now_s)) - sent_s
            for number, sent_s in enumerate(list(self._sent_s))
            if sent_s >= since_s - 1 and number not in self._failed
        )
        return {self.name: max(waits)}

    def verify(self):
        """A new reader must find each acknowledged record once, and in order. Only a transaction may fail."""
        acknowledged, found = set(self._acked_s), {number: [] for number in range(_PARTITIONS)}
        assert acknowledged
        assert self._role == "transactional" or not self._failed
        moment_s = monotonic()
        eventually_sync(lambda: self.has_passed(moment_s), interval_s=0.2)
        unread, until_s = set(found), monotonic() + 90
        with self._reader({"enable.partition.eof": True}) as reader:
            reader.assign([TopicPartition(self.name, partition, 0) for partition in unread])
            while unread and monotonic() < until_s:
                for message in reader.consume(1000, 0.2):
                    if not message.error():
                        found[message.partition()].append(int(message.value()))
                    elif message.error().code() == KafkaError._PARTITION_EOF:
                        unread.discard(message.partition())
        assert not unread
        counts = Counter(itertools.chain(*found.values()))
        assert not acknowledged - counts.keys(), "these records are lost"
        assert not [number for number, count in counts.items() if count > 1], "these are doubled"
        assert all(numbers == sorted(numbers) for numbers in found.values())

    def _write(self):
        while not self._stopped.wait(0.2):
            number = len(self._sent_s)
            self._sent_s.append(monotonic())
            self._driver.stdin.write(
                f"send\t{self.name}.{self._role}\t{number % _PARTITIONS}\t{number}\n"
            )

    def _listen(self):
        for line in self._driver.stdout:
            kind, _, value, text = line.rstrip("\n").split("\t")
            if kind != "error":
                times = self._acked_s if kind == "acked" else self._read_s
                times.setdefault(int(value), monotonic())
            elif value:
                self._failed[int(value)] = text


class History(_Traffic):
    """A tiered partition that gets 500 kB a second, and a reader that keeps seeking to records
    which have left the disk.
    """

    def __init__(self, bootstrap, log_dir, broker_id):
        config = {
            "remote.storage.enable": "true",
            "segment.bytes": str(1 << 20),
            "local.retention.bytes": "1",
        }
        super().__init__(
            bootstrap, NewTopic("history", 1, replica_assignment=[[broker_id]], config=config)
        )
        self._client |= TIME_OUTS["librdkafka"] | {"socket.timeout.ms": 10_000}
        self._folder, self._local_start = log_dir / "history-0", 0
        self._tiered_s, self._read_s, self._wrong = [], [], []
        self._run(self._write)
        self._run(self._seek)

    def has_passed(self, moment_s):
        """Whether segments have been tiered and read since then. The first of each may have been under way."""
        return all(
            sum(done_s > moment_s for done_s in times) > 1
            for times in (self._tiered_s, self._read_s)
        )

    def pauses(self, since_s):
        """The longest times without a cold read, and without a segment that left the disk."""

        def longest(times):
            moments = since_s, *(done_s for done_s in times if done_s > since_s), monotonic()
            return max(later - earlier for earlier, later in itertools.pairwise(moments))

        return {"cold reads": longest(self._read_s), "tiering": longest(self._tiered_s)}

    def verify(self):
        assert self._read_s
        assert not self._wrong

    def _write(self):
        producer, offsets = Producer(self._client | {"enable.idempotence": True}), itertools.count()
        while not self._stopped.wait(0.2):
            producer.produce(self.name, _value(next(offsets)), partition=0)
            producer.poll(0)
            start = min((int(file.stem) for file in self._folder.glob("*.log")), default=0)
            if start > self._local_start:
                self._local_start = start
                self._tiered_s.append(monotonic())

    def _seek(self):
        with self._reader(
            {
                "queued.min.messages": 1,
                "fetch.message.max.bytes": 200_000,
                "fetch.queue.backoff.ms": 100,
            }
        ) as reader:
            while not self._stopped.wait(0.3):
                if self._local_start:
                    self._read_one(reader, random.randrange(self._local_start))

    def _read_one(self, reader, offset):
        reader.assign([TopicPartition(self.name, 0, offset)])
        while not self._stopped.is_set():
            if (message := reader.poll(0.2)) is not None and not message.error():
                self._read_s.append(monotonic())
                if (message.offset(), message.value()) != (offset, _value(offset)):
                    self._wrong.append(offset)
                break
        reader.unassign()


def _value(offset):
    return hashlib.shake_128(b"%d" % offset).digest(100_000)
