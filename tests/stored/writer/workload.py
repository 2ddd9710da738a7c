"""What a release is asked to store. Each step runs on the releases whose schema has its feature.

For a new stored format, add a step here and a row to `stored/formats.py`.
"""

import json
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from stored import contents
from stored.contents import DEADLINE_S
from stored.settings import BROKERS, SOURCE_PORT, secret

# The schema of the first release with each feature.
REPLICATION, JOURNAL, REWRITES, TRASH, KEPT_STARTS, FATES = 12, 17, 23, 37, 38, 45

_KEPT = {"retention.ms": "-1"}
_TIERED = _KEPT | {
    "remote.storage.enable": "true",
    "segment.bytes": "8192",
    "local.retention.bytes": "1",
}
_COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
_CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
_MAX_WAIT_S = 180


def wait_for(what, check):
    deadline = time.monotonic() + _MAX_WAIT_S
    while time.monotonic() < deadline:
        with suppress(KafkaException, subprocess.CalledProcessError):
            if result := check():
                return result
        time.sleep(0.5)
    raise TimeoutError(f"the release has not {what}: {check()}")


class Workload:
    """Blocking steps on a running stack, which may be replaced between them."""

    def __init__(self, schema, stack=None):
        self.schema, self.stack = schema, stack
        self.topics = {}
        """The live topics, with their numbers of partitions."""
        self.recorded = {}
        self._count = 0

    def write_plain(self):
        """Creates every kind of topic, and writes to it before the cluster has a key ring."""
        self.create("classic", _KEPT, partitions=2)
        self.create("tiered", _TIERED, partitions=2)
        if self.schema >= REPLICATION:
            self.create("leader-based", _KEPT | self._leader_based())
            self.create("leader-based-tiered", _TIERED | self._leader_based())
            self.create("switched", _KEPT | {"remote.storage.enable": "true"})
        if self.schema >= JOURNAL:
            self.create("coordinated", _KEPT | _COORDINATED, partitions=3)
            self.create("coordinated-tiered", _TIERED | _COORDINATED)
        if self.schema >= REWRITES:
            self.create("converted", _KEPT)
        self._fill(list(self.topics))
        self._write_large_indexes()
        self._wait_for_tiering("tiered", "large-indexes")

    def write_encrypted(self):
        """Changes the kinds of topics, and writes to all of them again."""
        topics = [topic for topic in self.topics if topic != "large-indexes"]
        if self.schema >= REPLICATION:
            self._alter("switched", self._leader_based())
        if self.schema >= REWRITES:
            self._alter("converted", _COORDINATED)
            wait_for("converted a topic", lambda: self._is_coordinated("converted"))
        self._fill(topics)
        self._wait_for_tiering("tiered")
        if self.schema >= REPLICATION:
            self._write_compacted("compacted", _KEPT | {"segment.bytes": "1024"})
            self._add_user()
        if self.schema >= REWRITES:
            soon = _KEPT | _COORDINATED | {"segment.ms": "1000"}
            self._write_compacted("compacted-in-bucket", soon)
            self._write_merged(soon)
        self._commit_offsets(self.topics)
        if self.schema >= TRASH:
            self._delete_topics()
            self._delete_records()
        if self.schema >= FATES:
            self._erase()

    def link(self, source, folder):
        """Copies a topic from another stack, with a login."""
        writer = Workload(self.schema, source)
        writer.create("linked", _KEPT, replicas=1)
        writer.produce(["linked"])
        login = folder / "login.properties"
        login.write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required"
            f' username="link" password="{secret("link")}";\n'
        )
        options = ["--topics", "linked", "--delay", "1s", "--command-config", str(login)]
        self._run("link", "create", "move", "--source", f"127.0.0.1:{SOURCE_PORT}", *options)
        wait_for("copied the linked topic", lambda: self._generations("linked"))
        original = contents.records(source.bootstrap, ["linked"])
        wait_for("caught up", lambda: contents.records(self._bootstrap, ["linked"]) == original)
        self.topics["linked"] = 1
        self.recorded["link"] = "move"

    def record(self):
        """Returns what the release serves, and what it has served of the data in the trash."""
        return self.recorded | {
            "live": self._describe(list(self.topics)),
            "users": contents.users(self._bootstrap) if self.schema >= REPLICATION else [],
        }

    def create(self, topic, config, *, partitions=1, replicas=BROKERS):
        replicas = replicas if self.schema >= REPLICATION else 1
        admin = self._admin()
        new = NewTopic(topic, partitions, replicas, config=config)
        admin.create_topics([new])[topic].result(DEADLINE_S)
        self.topics[topic] = partitions

    def produce(self, topics, codec="none"):
        producer = self._producer({"enable.idempotence": True, "compression.type": codec})
        self._send(producer, topics)

    @property
    def _bootstrap(self):
        return self.stack.bootstrap

    def _admin(self):
        return AdminClient(contents.client(self._bootstrap))

    def _producer(self, settings):
        return Producer(contents.client(self._bootstrap) | {"batch.num.messages": 10} | settings)

    def _leader_based(self):
        mode = {"diskless.mode": "leader"} if self.schema >= JOURNAL else {}
        return {"diskless.enable": "true"} | mode

    def _describe(self, topics):
        return {
            "logs": contents.logs(self._bootstrap, topics),
            "offsets": contents.group_offsets(self._bootstrap, topics),
            "configs": contents.configs(self._bootstrap, topics, only_own=True),
        }

    def _run(self, *arguments):
        names = ("metadata", "storage", "manager")
        addresses = {f"AQUIFER_ADMIN_{name.upper()}": self.stack.address(name) for name in names}
        return subprocess.run(
            [Path(sys.executable).with_name("aquifer"), *arguments],
            env=os.environ | addresses,
            stdout=subprocess.PIPE,
            text=True,
            check=True,
            timeout=_MAX_WAIT_S,
        ).stdout

    def _fields(self, pattern, *arguments):
        """The values of all fields whose names match, in the JSON of a command. Its shape differs among releases."""
        values = []

        def collect(fields):
            values.extend(value for name, value in fields.items() if re.fullmatch(pattern, name))
            return fields

        json.loads(self._run(*arguments, "--json"), object_hook=collect)
        return values

    def _generations(self, topic):
        return self._fields("generation", "segments", "list", topic)

    def _is_coordinated(self, topic):
        return "coordinator" in self._fields(r"diskless\w*", "topics", "describe", topic)

    def _deliver(self, producer, messages):
        errors = []
        for message in messages:
            producer.produce(**message, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(DEADLINE_S) == 0
        assert not any(errors), errors

    def _send(self, producer, topics):
        """Writes 20 records to each partition, with null and empty keys, values and headers among them."""
        messages = []
        for topic in topics:
            for partition in range(self.topics[topic]):
                for number in range(self._count, self._count + 20):
                    value = f"record {number} of {topic}-{partition}; ".encode() * 8
                    headers = [("number", b"%d" % number), ("empty", b""), ("null", None)]
                    messages.append(
                        {
                            "topic": topic,
                            "partition": partition,
                            "key": b"key %d" % number if number % 5 else None,
                            "value": {1: None, 2: b""}.get(number % 10, value),
                            "headers": headers[: number % 4],
                        }
                    )
        self._count += 20
        self._deliver(producer, messages)

    def _fill(self, topics):
        """Writes every codec, and committed and aborted transactions."""
        for codec in _CODECS:
            self.produce(topics, codec)
        if self.schema >= REPLICATION:
            producer = self._producer({"transactional.id": "transfers"})
            producer.init_transactions(DEADLINE_S)
            for end in (producer.abort_transaction, producer.commit_transaction):
                producer.begin_transaction()
                self._send(producer, topics)
                end(DEADLINE_S)
        self._send(self._producer({"enable.idempotence": False}), topics)

    def _write_large_indexes(self):
        """Indexes above 64 KiB get an object of their own, and a manifest of version 1."""
        topic = "large-indexes"
        dense = {"segment.bytes": "262144", "index.interval.bytes": "1"}
        self.create(topic, _TIERED | dense, replicas=1)
        count = 3900
        first_ms = int(time.time() * 1000) - count
        messages = (
            {"topic": topic, "value": b"x", "timestamp": first_ms + n} for n in range(count)
        )
        self._deliver(self._producer({"batch.num.messages": 1, "acks": 1}), messages)

    def _write_compacted(self, topic, config):
        """Returns once no key has two values, so that later compaction changes nothing."""
        eager = {"max.compaction.lag.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
        self.create(topic, config | eager | {"cleanup.policy": "compact"})
        producer = self._producer({})
        for value in (b"overwritten", b"latest"):
            keys = (b"key %d" % number for number in range(20))
            self._deliver(producer, ({"topic": topic, "key": key, "value": value} for key in keys))

        def is_compacted():
            self._count += 1
            self._deliver(producer, [{"topic": topic, "key": b"%d" % self._count, "value": b"new"}])
            found = contents.records(self._bootstrap, [topic])[topic, 0]
            return all(value != b"overwritten" for _, _, _, value, _ in found)

        wait_for(f"compacted {topic}", is_compacted)

    def _write_merged(self, config):
        self.create("merged", config)

        def is_merged():
            self.produce(["merged"], "zstd")
            return any(self._generations("merged"))

        wait_for("merged segments", is_merged)

    def _first_local_offset(self, topic, partition=0):
        folders = (self.stack.log_dir(number + 1) for number in range(BROKERS))
        files = (file for folder in folders for file in folder.glob(f"{topic}-{partition}/*.log"))
        return min((int(file.stem) for file in files), default=0)

    def _wait_for_tiering(self, *topics):
        """Returns once only the bucket has the closed segments."""

        def is_tiered(topic, partition):
            folders = (self.stack.log_dir(number + 1) for number in range(BROKERS))
            counts = (len(list(each.glob(f"{topic}-{partition}/*.log"))) for each in folders)
            return max(counts) == 1 and self._first_local_offset(topic, partition)

        partitions = [(topic, number) for topic in topics for number in range(self.topics[topic])]
        wait_for(f"tiered {topics}", lambda: all(is_tiered(*each) for each in partitions))

    def _alter(self, topic, config):
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
            for name, value in config.items()
        ]
        resource, admin = ConfigResource("topic", topic, incremental_configs=entries), self._admin()
        admin.incremental_alter_configs([resource])[resource].result(DEADLINE_S)

    def _add_user(self):
        scram, admin = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), self._admin()
        user = UserScramCredentialUpsertion("reader", scram, secret("reader").encode())
        admin.alter_user_scram_credentials([user])["reader"].result(DEADLINE_S)

    def _commit_offsets(self, topics):
        with contents.consumer(self._bootstrap) as member:
            partitions = enumerate(contents.partitions_of(member, topics), start=1)
            offsets = [TopicPartition(*partition, offset) for offset, partition in partitions]
            answers = member.commit(offsets=offsets, asynchronous=False)
        assert not any(answer.error for answer in answers), answers

    def _create_filled(self, kinds):
        for topic, config in kinds.items():
            self.create(topic, config)
        for _ in range(5):
            self.produce(kinds)

    def _delete(self, topics):
        admin = self._admin()
        for topic, answer in admin.delete_topics(topics).items():
            answer.result(DEADLINE_S)
            del self.topics[topic]

    def _delete_topics(self):
        kinds = {
            "deleted-classic": _KEPT,
            "deleted-tiered": _TIERED,
            "deleted-coordinated": _KEPT | _COORDINATED,
        }
        self._create_filled(kinds)
        self._wait_for_tiering("deleted-tiered")
        self._commit_offsets(kinds)
        self.recorded["deleted_topics"] = self._describe(list(kinds))
        self._delete(list(kinds))

    def _trim(self, topic, offset):
        """Deletes the records below an offset, and returns what they were."""
        deleted, admin = contents.logs(self._bootstrap, [topic], below=offset), self._admin()
        for answer in admin.delete_records([TopicPartition(topic, 0, offset)]).values():
            answer.result(DEADLINE_S)
        return deleted

    def _delete_records(self):
        """Leaves whole segments in the trash, a topic that was restored from it, and deleted
        records of a live segment.
        """
        self._create_filled({"trimmed": _TIERED, "trimmed-and-restored": _TIERED})
        self._wait_for_tiering("trimmed", "trimmed-and-restored")
        deleted = self._trim("trimmed", self._first_local_offset("trimmed"))
        topic = "trimmed-and-restored"
        restored = self._trim(topic, self._first_local_offset(topic))[topic]
        if self.schema >= KEPT_STARTS:
            self._create_filled({"trimmed-coordinated": _KEPT | _COORDINATED})
            deleted |= self._trim("trimmed-coordinated", 35)
        for each in ("trimmed", topic):
            wait_for("deleted segments", lambda each=each: not self._has_live_segments(each))
        self._run("trash", "restore", topic, "--as", "restored")
        self.topics["restored"] = 1
        assert contents.logs(self._bootstrap, ["restored"])["restored"] == restored
        self.recorded["deleted_records"] = deleted

    def _has_live_segments(self, topic):
        bucket = self.stack.s3.target.client(timeout_s=DEADLINE_S)
        keys = (each.object_name for each in bucket.list_objects("aquifer", recursive=True))
        # A topic's id has 22 characters.
        return any(key.endswith(".manifest") and key.split("/")[0][:-23] == topic for key in keys)

    def _erase(self):
        """Erases a deleted topic, and the deleted records of a live one."""
        kinds = {"erased": _TIERED, "trimmed-and-erased": _TIERED}
        self._create_filled(kinds)
        self._wait_for_tiering(*kinds)
        self._delete(["erased"])
        self._trim("trimmed-and-erased", 50)
        for topic in kinds:
            self._run("trash", "empty", topic, "--yes")
        self.recorded["erased"] = list(kinds)
