"""Faults in which a standby replaces PostgreSQL. No acknowledged record may be lost."""

import asyncio
from contextlib import suppress

from aquifer_standalone.life import ProcessFailedError
from fixtures.polling import eventually
from history.cluster import BROKER_IDS, RECOVERY_S
from history.standby import streaming_standby

_REBUILT = ("manager", *(f"broker-{each}" for each in BROKER_IDS))


async def fail_over_without_loss(cluster, *_):
    """The standby is synchronous, so no operator is needed."""
    async with streaming_standby(cluster) as standby:
        await standby.make_synchronous()
        await standby.take_over()
    await cluster.traffic.until_progress()
    await cluster.expect_status(0, "status fails after a failover that lost nothing")


async def fail_over_to_lagging_standby(cluster, *_):
    """Every process keeps running. The lost commits hold transactions, offsets and segments."""
    async with streaming_standby(cluster) as standby:
        await cluster.standby_link.refuse()
        await cluster.traffic.until_newer_records_are_tiered()
        with cluster.exits_expected(*_REBUILT, *cluster.coordinators):
            await _forget_transactions(cluster)
            await standby.take_over()
            await _rebuild(cluster)


async def fail_over_while_all_restart(cluster, broker_id, _):
    """The lagging standby has the given broker in sync, which it is not. No process outlives the primary."""
    async with streaming_standby(cluster) as standby:
        await cluster.standby_link.refuse()
        await cluster.leave_behind(broker_id)
        await cluster.traffic.until_progress()
        with cluster.exits_expected(*_REBUILT, *cluster.coordinators):
            await _forget_transactions(cluster)
            await asyncio.gather(*map(cluster.kill, (*_REBUILT, "metadata")))
            # They complete the journal's mirror. Otherwise the last second's records could get other offsets.
            await asyncio.gather(
                *(cluster.supervisor.child(name).stop() for name in cluster.coordinators)
            )
            await standby.take_over()
            await cluster.supervisor.child("metadata").start()
            brokers = [f"broker-{each}" for each in BROKER_IDS]
            await _rebuild(cluster, attempting=[*brokers, *cluster.coordinators])


async def _forget_transactions(cluster):
    await cluster.traffic.on_all(lambda workload: workload.expect_rebuild())


async def _rebuild(cluster, attempting=()):
    """Follows docs/operate/recovery.md, once `status` asks for it. Until then the `attempting` brokers try to start."""
    child, rebuilt = cluster.supervisor.child, (*_REBUILT, *cluster.coordinators)

    async def attempt(name):
        with suppress(ProcessFailedError):
            await child(name).start()

    async with asyncio.TaskGroup() as group:
        attempts = [group.create_task(attempt(name)) for name in attempting]
        await cluster.expect_status(1, "lost commits unnoticed", "aquifer metadata rebuild")
        for each in attempts:
            each.cancel()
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
