"""What an operator does to a running cluster. Each is `async action(site, target, rng)`; `schedule` says what the target is."""

import asyncio
import re
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.config.topic import is_coordinated
from aquifer_standalone.ports import hold_port
from aquifer_standalone.stack import BUCKET, STATELESS
from confluent_kafka import TopicPartition
from fixtures.faulty_s3 import Fault
from fixtures.polling import eventually
from history.cluster import LEASE_S, RECOVERY_S
from history.operations.applications import AGE_MS, INPUT, RESULTS
from history.operations.ledger import tokens_in
from history.operations.site import KEEP_ALL, SHAPES
from minio.error import S3Error

_OTHER_SETTINGS = (
    {},
    {"log.retention.hours": "1"},
    KEEP_ALL | {"log.retention.bytes": "1"},
    KEEP_ALL | {"log.roll.ms": "20000"},
)
_CONFIGS = (
    "segment.bytes=2048",
    "segment.bytes=1048576",
    "segment.ms=8000",
    "segment.ms=12000",
    "local.retention.bytes=1",
    "local.retention.bytes=4096",
)
_CONVERT = ("--set", "diskless.enable=true", "--set", "diskless.mode=coordinator")
_COMPACTED = "--config=cleanup.policy=compact,delete"
_MAX_PARTITIONS = 2
_HISTORY_S = 300
# Two task intervals of the manager. There is nothing to wait for where retention rightly deletes nothing.
_RETENTION_S = 4


async def add_broker(site, _, rng):
    """Most get a file with another retention, or with none."""
    if site.added:
        await _remove(site, rng)
    disks, stateless = SHAPES[site.shape]
    settings = rng.choice(_OTHER_SETTINGS) | dict(
        STATELESS if rng.randrange(disks + stateless) < 2 * stateless else {}
    )
    site.added[await site.cluster.add_broker(settings)] = settings
    await asyncio.sleep(_RETENTION_S)


async def remove_broker(site, target, rng):
    if not site.added:
        await add_broker(site, target, rng)
    await _remove(site, rng)


async def _remove(site, rng):
    number, _ = site.added.popitem()
    if has_disk := site.has_disk(number):
        await eventually(lambda: _drain(site, number), RECOVERY_S, 1)
    await site.cluster.remove_broker(number, kill=rng.random() < 0.5)
    if has_disk:
        await site.succeeds("brokers", "remove", number, done_if="not registered")


async def _drain(site, number):
    """An internal topic that was created beside the broker may have more replicas than the others can hold."""
    outcome = await site.cluster.aquifer("brokers", "drain", str(number), "--apply")
    if remedy := re.search("`aquifer (rebalance --topic __.*?)`", outcome.err):
        await site.succeeds(*remedy[1].split(), "--apply")
    assert outcome.code == 0, outcome
    return True


async def change_config(site, topic, rng):
    await site.succeeds("topics", "alter", topic, "--set", rng.choice(_CONFIGS))


async def suspend_deletion(site, topic, _):
    """Without the policy `delete`, retention does not apply."""
    await site.succeeds(
        "topics", "alter", topic, "--set", "cleanup.policy=", "--set", "retention.ms=1000"
    )
    await asyncio.sleep(_RETENTION_S)
    await restore_retention(site, topic)


async def restore_retention(site, topic):
    await site.succeeds(
        "topics", "alter", topic, "--unset", "cleanup.policy", "--unset", "retention.ms"
    )


async def add_partitions(site, topic, rng):
    if site.partitions[topic] >= _MAX_PARTITIONS:
        await change_config(site, topic, rng)
    else:
        await site.grow(topic, site.partitions[topic] + 1)


async def add_shard(site, *_):
    """Adds partitions until one gets a new shard. A coordinator that is late with its claim does not count."""
    cluster = site.cluster
    wanted = min(await cluster.shard_count() + 1, len(cluster.coordinators))

    async def is_added():
        if await cluster.shard_count() >= wanted:
            return True
        await cluster.until_coordinators_claim()
        await site.grow("coordinated", site.partitions["coordinated"] + 1)
        return False

    await eventually(is_added, timeout_s=RECOVERY_S, interval_s=0.5)


async def add_convertible_topic(site, rng):
    """Before a round with `convert`. A conversion is permanent, so each needs a topic of its own."""
    if not SHAPES[site.shape][0]:
        return
    name = f"converted{len(site.convertible)}"
    classic = site.topics[INPUT]
    site.topics[name] = rng.choice(
        (classic, (*classic, _COMPACTED), site.topics["tiered"], site.topics["diskless"])
    )
    await site.succeeds("topics", "create", name, *site.topics[name], done_if="ALREADY_EXISTS")
    await site.until_in_manifest(name)
    site.partitions[name] = 1
    site.convertible.append(name)
    await site.until_progress()


async def convert(site, *_):
    """It does not wait, so that the conversion meets the other operations of its round."""
    for name in site.convertible[-1:]:
        await site.succeeds("topics", "alter", name, *_CONVERT)
        if _COMPACTED in site.topics[name]:
            # Otherwise a rebuild would leave it to the operator to delete the copies.
            await site.until_in_manifest(name)


async def finish_conversion(site):
    """A rebuild may have lost the request."""
    if not site.convertible:
        return
    name = site.convertible[-1]
    await site.succeeds("topics", "alter", name, *_CONVERT, "--set", "segment.ms=10000")
    await site.cluster.until(
        lambda snapshot: any(
            each.name == name and is_coordinated(each.configs) for each in snapshot.topics
        )
    )


async def delete_records(site, topic, rng):
    await _delete_before(site, topic, rng.randrange(site.partitions[topic]), rng.choice, 0)


async def trim(site):
    """Every round reads and scrubs all records, so a long run would slow down without end."""
    for topic, number in site.applications.places():
        if topic not in (INPUT, RESULTS):
            await _delete_before(site, topic, number, max, _HISTORY_S)


async def _delete_before(site, topic, number, choose, min_age_s):
    ledger, until_s = site.ledger, time.time() - min_age_s
    kept = [
        (each.offset, token)
        for token, each in enumerate(ledger.sent[:])
        if (each.topic, each.partition) == (topic, number)
        and each.offset not in (None, -1)
        and each.time_s < until_s
        and not each.attempt
        and token not in ledger.excused
    ]
    if not kept:
        return
    offset, first_kept = choose(kept)
    await site.kafka(
        lambda admin: admin.delete_records(
            [TopicPartition(topic, number, offset)], request_timeout=10
        )
    )
    ledger.excuse_before(first_kept)


async def expire(site, topic, rng):
    age_s = rng.choice((5, 20, 60))
    await site.succeeds("topics", "alter", topic, "--set", f"retention.ms={AGE_MS + age_s * 1000}")
    await asyncio.sleep(_RETENTION_S)
    await restore_retention(site, topic)
    # A broker that is cut off applies the old setting until it has lost its partitions.
    until_s = time.time() + 2 * LEASE_S - age_s
    await asyncio.sleep(max(0, until_s - time.time()))
    site.ledger.excuse(topic, lambda each: each.time_s < until_s)


async def delete_and_undelete(site, topic, rng):
    """Every record returns. A transaction that ends meanwhile hangs in a topic with replicas."""
    topic_id = (await site.succeeds("topics", "describe", topic)).document["topic"]["topic_id"]
    await site.succeeds("topics", "delete", topic, "--yes", done_if="NOT_FOUND")
    await asyncio.sleep(rng.choice((0, 1, 3)))
    await site.create(topic, f"--topic-id={topic_id}")
    await site.until_in_manifest(topic)


async def lose_segment_object(site, topic, rng):
    """Of a partition's first, last or any segment."""

    def lose():
        keys = sorted(each.object_name for each in site.objects(f"{topic}-"))
        number = str(rng.randrange(site.partitions[topic]))
        segments = [
            key.removesuffix(".manifest")
            for key in keys
            if key.endswith(".manifest") and key.split("/")[1] == number
        ]
        segment = rng.choice([segments[0], segments[-1], rng.choice(segments)])
        return _lose(
            site, rng.choice([key for key in keys if key.startswith(segment)]), f"{segment}.log"
        )

    await eventually(lambda: asyncio.to_thread(lose), timeout_s=RECOVERY_S, interval_s=1)


def _name(wal_key):
    return WalFileId.parse("/".join(wal_key.split("/")[-2:]))


async def stall_uploads(site, _, rng):
    """The next few WAL files are stored, or confirmed, long after their repeats. That may be during this round's rebuild."""
    delay = rng.choice(("request_delay_s", "response_delay_s"))
    site.cluster.store_proxy.fail(
        "put_object",
        fault=Fault(**{delay: rng.uniform(2, 15)}),
        key_part="wal/v1/",
        is_chosen=lambda key: _name(key) == _name(key).original,
        times=rng.randint(6, 20),
    )
    await asyncio.sleep(rng.uniform(1, 4))


async def lose_wal_file(site, topic, rng):
    """Tiering stays paused until the operator looks, so that the file is still needed. Brokers that restart afterwards lack its records."""
    if topic == "tiered":
        await lose_segment_object(site, topic, rng)
        return
    await site.succeeds("partitions", "pause", topic)
    ledger, first = site.ledger, len(site.ledger.sent)

    def lose():
        files = sorted(site.objects("wal/"), key=lambda each: each.last_modified, reverse=True)
        uploads = Counter(_name(file.object_name).original for file in files)
        # Of a file that has both of its names, the bucket does not tell which one is needed.
        for each in (file for file in files if uploads[_name(file.object_name).original] == 1):
            with suppress(S3Error):
                sent = [
                    ledger.sent[token]
                    for token in tokens_in(site.content(each.object_name))
                    if token >= first
                ]
                # Nothing could tell of a file that is lost together with the only record of its commit.
                is_old = time.time() - each.last_modified.timestamp() > 3
                if is_old and any(one.topic == topic and one.offset for one in sent):
                    return _lose(site, each.object_name, each.object_name)
        return False

    await eventually(lambda: asyncio.to_thread(lose), timeout_s=RECOVERY_S, interval_s=1)


def _lose(site, key, records_key):
    tokens = tokens_in(site.content(records_key))
    site.ledger.destroyed |= tokens
    site.to_scrub |= {site.ledger.sent[token].topic for token in tokens} | site.topics.keys() & {
        key.partition("-")[0]
    }
    site.cluster.s3.target.client().remove_object(BUCKET, key)
    print(f"      lost {key}", flush=True)  # noqa: T201
    return True


async def cut_standby_from_storage(site, *_):
    """Then the owner restarts, and must get its lease back."""
    owner = await eventually(site.cluster.active_coordinator, timeout_s=RECOVERY_S)
    standby, *_ = [site.child(name) for name in site.cluster.coordinators if name != owner]
    spec = standby.spec
    with hold_port() as unused_port:
        await standby.stop()
        standby.spec = replace(
            spec,
            env={
                **spec.env,
                "AQUIFER_COORDINATOR_STORAGE__ENDPOINTS": f"127.0.0.1:{unused_port.number}",
            },
        )
        await standby.start()
        await site.child(owner).stop()
        await site.child(owner).start()
        await site.until_progress()
        await standby.stop()
    standby.spec = spec
    await standby.start()
