"""Operations on one topic. Each takes the site, the topic and a random generator."""

import asyncio
import time

from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewPartitions
from history.apache.cluster import EARLIEST, EARLIEST_LOCAL, LATEST, soon
from history.apache.site import CALL_S, CONFIGS, MIB
from history.cluster import BROKER_IDS

_BALLAST_RECORDS, _BALLAST_PADDING = 30, 100_000
_HEADROOM = 1.25
_HEAD_START = 2000
"""More records than a partition gets while a consumer finds out that its topic was created again."""


async def reassign(site, topic, rng):
    """Takes a replica away from each partition or gives it a new one, which then leads."""
    for place in site.places(topic):
        old = list((await soon(lambda place=place: site.cluster.state(place))).replica_nodes)
        if len(old) == len(BROKER_IDS):
            old = rng.sample(old, 2)
            await site.cluster.until_assigned(place, old)
        [new] = set(BROKER_IDS) - set(old)
        await site.cluster.until_assigned(place, [new, *rng.sample(old, rng.choice((1, 2)))])
        await site.cluster.until_preferred_leads(place)


async def move_leaders(site, topic, rng):
    for place in site.places(topic):
        state = await soon(lambda place=place: site.cluster.state(place))
        leader = rng.choice(sorted(set(state.replica_nodes) - {state.leader_id}))
        others = [broker_id for broker_id in state.replica_nodes if broker_id != leader]
        await site.cluster.until_assigned(place, [leader, *others])
        await site.cluster.until_preferred_leads(place)


async def add_partition(site, topic, _):
    count = site.partitions[topic] + 1
    await site.kafka(
        lambda admin: admin.create_partitions(
            [NewPartitions(topic, count)], request_timeout=CALL_S
        ),
        done_if="INVALID_PARTITIONS",
    )
    await site.cluster.until_known(lambda topics: len(topics[topic].partitions) == count)
    site.partitions[topic] = count


async def delete_records(site, topic, rng):
    place = rng.choice(site.places(topic))
    start, end = [await site.cluster.until_offset(place, bound) for bound in (EARLIEST, LATEST)]
    offset = rng.choice((end, *3 * [rng.randint(min(start + 1, end), end)]))
    allowance = site.allowances[place]
    allowance.offset = max(allowance.offset, offset)
    asked = [TopicPartition(*place, offset)]
    await site.kafka(lambda admin: admin.delete_records(asked, request_timeout=CALL_S))


async def expire_by_age(site, topic, rng):
    """Lowers `retention.ms` until the topic has lost its oldest segment."""
    place = rng.choice(site.places(topic))
    start = await site.cluster.until_offset(place, EARLIEST)
    kept = [token for token in site.tokens(place) if token not in site.ledger.excused]
    age_s = time.time() - site.ledger.sent[kept[0]].time_s
    await site.configure(topic, {"retention.ms": int(1000 * max(5, age_s * rng.uniform(0.4, 0.8)))})
    await _until_start_passes(site, place, start)
    await site.configure(topic, {"retention.ms": -1})


async def limit_size(site, topic, rng):
    """Sets `retention.bytes` close above the size, and changes the leader. The limit stays for later operations.

    A leader that counts its copied local segments twice (KAFKA-20732) deletes records now.
    """
    [place] = site.places(topic)
    if await _size(site, place) < 2 * MIB:
        await _add_ballast(site, place)
    await site.configure(topic, {"retention.bytes": int(_HEADROOM * await _size(site, place))})
    await move_leaders(site, topic, rng)


async def expire_by_size(site, topic, _):
    """Lowers `retention.bytes` until the topic has lost its oldest segment, and then sets it close above the size."""
    [place] = site.places(topic)
    await _add_ballast(site, place)
    start = await site.cluster.until_offset(place, EARLIEST)
    await site.configure(topic, {"retention.bytes": 3 * MIB // 2})
    await _until_start_passes(site, place, start)
    await site.configure(topic, {"retention.bytes": int(_HEADROOM * await _size(site, place))})


async def pause_copying(site, topic, _):
    await site.configure(topic, {"remote.log.copy.disable": "true", "local.retention.bytes": -2})
    await site.until_progress()
    local_bytes = CONFIGS[topic]["local.retention.bytes"]
    await site.configure(
        topic, {"remote.log.copy.disable": "false", "local.retention.bytes": local_bytes}
    )


async def disable_tiering(site, topic, _):
    """Turns tiering off, which deletes the records that are only in the bucket, and on again."""
    cluster = site.cluster
    await site.configure(
        topic, {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    )
    for place in site.places(topic):

        async def is_local(place=place):
            bounds = [
                await cluster.until_offset(place, bound) for bound in (EARLIEST, EARLIEST_LOCAL)
            ]
            return bounds[0] == bounds[1]

        await soon(is_local)
    await site.until_progress()
    for place in site.places(topic):
        # Each replica now starts at its own first local segment, and any of them may lead later.
        logs = await soon(lambda place=place: cluster.local_segments(place))
        allowance = site.allowances[place]
        allowance.offset = max(allowance.offset, *map(min, logs))
    await site.configure(topic, {"remote.storage.enable": "true"})


async def recreate_topic(site, topic, _):
    """Deletes a topic and creates it again.

    The replica's consumer is far ahead of the new topic, and must be reset to its start.

    The source's consumer is restarted, because librdkafka can stall at Kafka when a partition's
    leader epoch falls.
    """
    applications, places = site.applications, site.places(topic)
    await asyncio.wrap_future(applications.burst(places, _HEAD_START))
    await site.until_consumed(places, len(site.ledger.sent))
    applications.suspended.add(topic)
    await asyncio.wrap_future(applications.burst([], 0))
    await site.until_progress()
    await site.kafka(
        lambda admin: admin.delete_topics([topic], request_timeout=CALL_S), "UNKNOWN_TOPIC"
    )
    await site.cluster.until_known(lambda topics: topic not in topics)
    site.forget(topic)
    await site.create(topic)
    await asyncio.to_thread(site.consumers["the source's consumer"].restart, places)
    applications.suspended.remove(topic)


async def _add_ballast(site, place):
    """Adds a few large segments, beside which the paced traffic hardly changes the size."""
    await site.configure(place[0], {"retention.bytes": -1})
    await asyncio.wrap_future(site.applications.burst([place], _BALLAST_RECORDS, _BALLAST_PADDING))
    await site.cluster.until_tiered(place, await site.cluster.until_offset(place, LATEST))


async def _size(site, place):
    return await soon(lambda: site.cluster.stored_bytes(place))


async def _until_start_passes(site, place, start):
    async def passed():
        assert await site.cluster.until_offset(place, EARLIEST) > start, f"{place} does not expire"
        return True

    await soon(passed)
