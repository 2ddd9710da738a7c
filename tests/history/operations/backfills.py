"""A read replica that follows the cluster through one round. It shares the database server, so a disaster ends it."""

import asyncio
from contextlib import suppress

from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from fixtures.polling import eventually
from fixtures.stack.read_replica import EARLIEST, LATEST, Served, assert_same_as_source
from history.cluster import LEASE_S, RECOVERY_S
from history.operations.applications import INPUT, RESULTS


async def backfill(site, _, rng):
    """Reads during the faults of its round, so that the replica has state which they can outdate."""

    async def read(topic):
        copy = Served(site.replica.bootstrap, topic)
        with suppress(AssertionError, TimeoutError):
            async with asyncio.timeout(3 * LEASE_S):
                offsets = range(await copy.offset(EARLIEST), await copy.offset(LATEST))
                await copy.batches(offsets, rng.randrange(2))

    await asyncio.gather(*map(read, _tiered(site)))


async def start_replica(site):
    if site.replica is None:
        site.replicas_started += 1
        settings = ReplicaSettings(name=f"replica{site.replicas_started}")
        site.replica = ReadReplica(site.cluster, settings)
        await site.replica.start()


async def stop_replica(site):
    if site.replica is not None:
        await site.replica.stop()
        site.replica = None


async def check_replica(site, seed):
    """A comparison is repeated, because compaction and expiry go on between its two reads."""
    await start_replica(site)
    tiered = await site.tiered_until()

    async def is_same(topic, number):
        source, copy = (Served(e.bootstrap, topic, number) for e in (site.cluster, site.replica))
        assert await copy.offset(LATEST) >= tiered[topic][number], "it is behind"
        starts = [await each.offset(EARLIEST) for each in (source, copy)]
        assert starts[0] == starts[1], f"the log starts are {starts}"
        await assert_same_as_source(source, copy, seed, ranges=2)
        return True

    for topic in _tiered(site):
        for number in range(site.partitions[topic]):
            try:
                await eventually(lambda t=topic, n=number: is_same(t, n), RECOVERY_S, 1)
            except AssertionError as error:
                site.cluster.report("the read replica differs", [f"{topic}-{number}: {error}"])
    await stop_replica(site)


def _tiered(site):
    return sorted(site.topics.keys() - {INPUT, RESULTS})
