"""A fault in which a standby replaces PostgreSQL. No acknowledged record may be lost."""

import asyncio

from fixtures.polling import eventually
from history.cluster import BROKER_IDS, RECOVERY_S
from history.standby import streaming_standby

_REBUILT = ("manager", *(f"broker-{each}" for each in BROKER_IDS))


async def fail_over_to_lagging_standby(cluster, *_):
    """Every process keeps running. The lost commits hold transactions, offsets and segments."""
    async with streaming_standby(cluster) as standby:
        await cluster.standby_link.refuse()
        await cluster.traffic.until_newer_records_are_tiered()
        with cluster.exits_expected(*_REBUILT, *cluster.coordinators):
            await cluster.traffic.on_all(lambda workload: workload.expect_rebuild())
            await standby.take_over()
            await _rebuild(cluster)


async def _rebuild(cluster):
    """Follows docs/operate/recovery.md, once `status` asks for it."""
    child, rebuilt = cluster.supervisor.child, (*_REBUILT, *cluster.coordinators)
    await cluster.expect_status(1, "lost commits unnoticed", "aquifer metadata rebuild")
    await asyncio.gather(*(child(name).stop() for name in rebuilt))
    # It is refused until the brokers' leases and the cluster's heartbeat have expired.
    await _until_succeeds(cluster, "metadata", "rebuild", "--apply")
    await asyncio.gather(*(child(name).start() for name in rebuilt))
    await cluster.until_in_sync()
    await _until_succeeds(cluster, "metadata", "confirm", "--apply")
    await cluster.traffic.on_all(lambda workload: workload.resume_after_rebuild())


async def _until_succeeds(cluster, *arguments):
    async def succeeds():
        outcome = await cluster.aquifer(*arguments)
        assert outcome.code == 0, outcome
        return True

    await eventually(succeeds, timeout_s=RECOVERY_S, interval_s=1)
