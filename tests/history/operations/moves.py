"""Topics that a link brings from a second cluster. Once one is promoted, the applications write to it, and the ledger expects its history."""

import asyncio
from dataclasses import replace

from aquifer_standalone.stack import Stack
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import create_topic
from fixtures.stack.suite import quick_settings
from history.clients import CLIENT
from history.cluster import RECOVERY_S
from history.operations.disasters import roll_database_back
from history.operations.ledger import value_of
from history.operations.site import KEEP_ALL


class OldCluster:
    """The source of all links. It has no faults.

    Attributes:
        topic: The one that is linked, or is next. Its link has the same name.
        offsets: Those of its committed tokens.
    """

    def __init__(self, stack):
        self.bootstrap = stack.bootstrap
        self.topic, self.offsets = "linked0", {}
        self._producer = Producer(
            CLIENT | {"bootstrap.servers": self.bootstrap, "transactional.id": "old"}
        )
        self._producer.init_transactions(RECOVERY_S)

    def write(self, ledger):
        """Two transactions, of which the second is aborted."""
        if not self.offsets:
            create_topic(self.bootstrap, self.topic)
        aborted = replace(ledger.attempts[0], committed=False, tokens=[])
        ledger.attempts.append(aborted)
        for attempt in (None, aborted):
            self._producer.begin_transaction()
            for _ in range(5):
                token = ledger.send(self.topic, 0, attempt)

                def delivered(_, message, token=token):
                    if not ledger.sent[token].attempt:
                        self.offsets[token] = message.offset()

                self._producer.produce(
                    self.topic, value_of(token), ledger.sent[token].key, on_delivery=delivered
                )
            self._producer.flush(RECOVERY_S)
            (self._producer.abort_transaction if attempt else self._producer.commit_transaction)(
                RECOVERY_S
            )


async def start_old_cluster(site):
    """Before a round with `link` or `promote`."""
    if site.old is None:
        settings = quick_settings(site.cluster.settings.data_dir / "old", broker=KEEP_ALL)
        stack = await site.running.enter_async_context(Stack(settings))
        site.old = await asyncio.to_thread(OldCluster, stack)


async def link(site, *_):
    """Creates the link unless it exists, and gives it records. It stays through later rounds, and their rebuilds."""
    old = site.old
    await asyncio.to_thread(old.write, site.ledger)
    await site.succeeds(
        "link",
        "create",
        old.topic,
        f"--source={old.bootstrap}",
        f"--topics={old.topic}",
        "--delay=1s",
    )
    await asyncio.to_thread(old.write, site.ledger)


async def promote(site, *_):
    """Promotes the linked topic, and compares its offsets and bytes with the source's."""
    old, ledger = site.old, site.ledger
    await link(site)
    await site.succeeds("link", "promote", old.topic, "--wait=20s")
    await site.succeeds("link", "verify", old.topic)
    for token, offset in old.offsets.items():
        ledger.sent[token].offset, ledger.sent[token].acknowledged_s = (
            offset,
            ledger.sent[token].time_s,
        )
    site.partitions[old.topic] = 1
    await site.succeeds("link", "delete", old.topic, done_if="does not exist")
    old.topic, old.offsets = f"linked{len(site.partitions)}", {}


async def roll_promotion_back(site, target, rng):
    """The standby takes a topic for a copy, although it was promoted and has acknowledged records since."""
    await start_old_cluster(site)
    await link(site)
    await roll_database_back(site, target, rng, promote)
