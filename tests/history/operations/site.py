"""A cluster with its topics, its applications and their ledger, as operations see them."""

import asyncio
import gzip
import json
from contextlib import AsyncExitStack, closing

from aquifer_standalone.stack import BUCKET
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewPartitions
from fixtures.polling import eventually
from history.clients import CLIENT
from history.cluster import RECOVERY_S
from history.operations.applications import INPUT, RESULTS, Applications
from history.operations.ledger import Ledger

KEEP_ALL = {"log.retention.ms": "-1"}
"""The brokers' default, on which every topic relies."""

SHAPES = {"disks": (3, 0), "mixed": (2, 1), "stateless": (0, 2)}
"""Brokers with disks, and without."""

_COLD = ("--config=segment.ms=10000", "--config=local.retention.bytes=1")
_COORDINATED = ("--diskless-mode=coordinator", *_COLD)


def topics_of(shape):
    """The options of `aquifer topics create`, by name."""
    disks, _ = SHAPES[shape]
    if not disks:
        return {INPUT: (), RESULTS: (), "coordinated": _COORDINATED, "coordinated2": _COORDINATED}
    replicas = (f"--replication-factor={disks}", f"--config=min.insync.replicas={disks - 1}")
    return {
        INPUT: replicas,
        RESULTS: replicas,
        "coordinated": _COORDINATED,
        "tiered": ("--tiered", *replicas, *_COLD),
        "diskless": ("--diskless", *replicas, *_COLD),
    }


class BaseSite:
    """The processes, commands and bucket of a cluster."""

    def __init__(self, cluster):
        self.cluster = cluster

    def child(self, name):
        return self.cluster.supervisor.child(name)

    def has_disk(self, number):
        return self.cluster.log_dir(number).name.startswith("broker")

    async def succeeds(self, *arguments, done_if="\0"):
        """Repeats a command through the faults beside it. `done_if` is in the error of one that an earlier attempt has carried out."""

        async def attempt():
            outcome = await self.cluster.aquifer(*map(str, arguments))
            assert outcome.code == 0 or done_if in outcome.out + outcome.err, (
                f"{arguments}: {outcome}"
            )
            return outcome

        return await eventually(attempt, timeout_s=RECOVERY_S, interval_s=1)

    async def tiered_until(self):
        return await eventually(self.cluster.tiered_until, timeout_s=RECOVERY_S, interval_s=0.5)

    def objects(self, prefix):
        return list(self.cluster.s3.target.client().list_objects(BUCKET, prefix, recursive=True))

    def content(self, key):
        with closing(self.cluster.s3.target.client().get_object(BUCKET, key)) as response:
            return response.read()

    async def until_in_manifest(self, topic):
        """Until then, the loss of the database would take a topic's settings with it."""
        version = (await eventually(self.cluster.metadata.snapshot, timeout_s=RECOVERY_S)).version

        def is_stored():
            newest = max(each.object_name for each in self.objects("_aquifer/clusters/"))
            manifest = json.loads(gzip.decompress(self.content(newest)))
            return manifest["version"] >= version and any(
                each["name"] == topic for each in manifest["topics"]
            )

        await eventually(lambda: asyncio.to_thread(is_stored), timeout_s=RECOVERY_S, interval_s=0.5)


class LoadedSite(BaseSite):
    """A cluster on which applications run. `partitions` has the current count for each topic."""

    def __init__(self, cluster, partitions, applications=Applications):
        super().__init__(cluster)
        self.partitions = partitions
        self.ledger = Ledger()
        self.applications = applications(cluster, self.ledger, partitions)

    async def kafka(self, request, done_if="\0"):
        """As `succeeds`, for `request(admin_client)`."""

        def attempt():
            admin = AdminClient(CLIENT | {"bootstrap.servers": self.cluster.bootstrap})
            try:
                for each in request(admin).values():
                    each.result()
            except KafkaException as error:
                assert done_if in str(error), error  # noqa: PT017
            return True

        await eventually(lambda: asyncio.to_thread(attempt), timeout_s=RECOVERY_S, interval_s=1)

    async def grow(self, topic, count):
        await self.kafka(
            lambda admin: admin.create_partitions(
                [NewPartitions(topic, count)], request_timeout=10
            ),
            done_if="INVALID_PARTITIONS",
        )
        self.partitions[topic] = count

    async def until_progress(self):
        """Until every partition has acknowledged a new record, and a new transaction has committed."""
        ledger, places = self.ledger, set(self.applications.places())
        sent, attempts = len(ledger.sent), len(ledger.attempts)

        def progressed():
            stuck = places - {
                (each.topic, each.partition)
                for each in ledger.sent[sent:]
                if each.offset is not None and not each.attempt
            }
            assert not stuck, f"{sorted(stuck)} take no records; {self.applications.last_failure}"
            assert any(each.committed for each in ledger.attempts[attempts:]), (
                f"no transaction commits; {self.applications.last_failure}"
            )
            return True

        await eventually(progressed, timeout_s=RECOVERY_S, interval_s=0.2)


class Site(LoadedSite):
    """Attributes:
    added: The settings of the brokers that operations have added, by number.
    convertible: The topics that were created to be converted, the newest last.
    to_scrub: The topics that have lost an object.
    old: The source of links, once one was needed. `running` stops it.
    """

    def __init__(self, cluster, shape):
        super().__init__(cluster, dict.fromkeys(topics_of(shape), 1))
        self.shape = shape
        self.topics = topics_of(shape)
        self.added = {}
        self.convertible = []
        self.to_scrub = set()
        self.old, self.running = None, AsyncExitStack()
        self.replica, self.replicas_started = None, 0

    async def create(self, topic, *options):
        await self.succeeds(
            "topics",
            "create",
            topic,
            f"--partitions={self.partitions[topic]}",
            *self.topics[topic],
            *options,
            done_if="ALREADY_EXISTS",
        )
