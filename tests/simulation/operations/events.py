"""What happens to the whole cluster.

A process that an event leaves down or stalled returns after the round's operations.
"""

import asyncio
import json
import time

from simulation.machine import disks, limits
from simulation.machine.world import world
from simulation.model import excuses, rules
from simulation.model.policy import GRACE_S, HOUR_S
from simulation.operations.registry import event, side_event
from simulation.places import tokens_in


def victim(site):
    """Chooses a running broker. Outside random histories, the first two have the replicas."""
    names = site.cluster.healthy_brokers()
    first = [each for each in site.cluster.brokers[:2] if each in names and not site.is_random]
    return world.chance.choice(first or names or site.cluster.brokers)


@event
async def crash_broker(site):
    site.cluster.kill(name := victim(site))
    await site.cluster.start(name, patience_s=0)


@event
async def stop_broker(site):
    await site.cluster.stop(victim(site))


@event
async def cut_power(site):
    with site.harming_disks(is_power_cut=True):
        site.cluster.cut_power(victim(site))


@side_event
async def cut_all_power(site):
    with site.harming_disks(is_power_cut=True):
        for name in site.cluster.brokers:
            site.cluster.cut_power(name)


@event
async def replace_disk(site):
    with site.harming_disks():
        site.cluster.replace_disk(name := victim(site))
    await site.cluster.start(name, patience_s=0)


@event
async def replace_broker(site):
    """Follows "Removing a broker". Then a new machine takes its id."""
    cluster, name = site.cluster, victim(site)
    if name in cluster.disks:
        if not await _succeeds(site, "drain", name[-1], "--apply"):
            await site.aquifer("brokers", "drain", name[-1], "--cancel", "--apply")
            return
        await cluster.stop(name)
        if not await _succeeds(site, "remove", name[-1]):
            return
    await cluster.stop(name)
    cluster.replace_disk(name)
    await cluster.start(name, patience_s=15)


async def _succeeds(site, *words):
    """Runs a step of a broker's removal. It must succeed unless something else is wrong."""
    outcome = await site.insist("brokers", *words)
    is_disturbed = site.is_random or site.interruption or limits.free_shares
    if outcome.code and site.events == ["replace_broker"] and not is_disturbed:
        site.report(rules.Problem(rules.TRUTH, rules.NOT_DRAINED, detail=str(outcome)))
    return outcome.code == 0


@event
async def rebalance(site):
    await site.insist("rebalance", "--apply", "--no-wait")


@event
async def crash_services(site):
    """Some services crash and start again, perhaps with PostgreSQL."""
    cluster = site.cluster
    running = [each for each in cluster.services if each in cluster.processes]
    names = world.chance.sample(running, min(len(running), world.chance.randint(1, 3)))
    cluster.kill(*names)
    if world.chance.random() < 0.3:
        cluster.database.stop()
        cluster.database.start()
    await cluster.start(*names, patience_s=0)


@event
async def stop_storage(site):
    site.cluster.kill("storage")


@event
async def stop_metadata(site):
    site.cluster.kill("metadata")


@event
async def stop_coordinators(site):
    """The manager stops too, so nothing orders, tiers or copies records."""
    site.cluster.kill("manager", *site.cluster.coordinators)


@event
async def stall(site):
    """A process is frozen, or is cut off from some others.

    The operations begin at once, or when its lease has expired.
    """
    cluster = site.cluster
    name = world.chance.choice([*cluster.brokers, *cluster.coordinators, "manager"])
    cluster.stall(name, world.chance.sample(cluster.names, world.chance.choice([0, 1, 3])))
    await asyncio.sleep(world.chance.choice([0, 11]))


@event
async def lose_wal_file(site):
    """A slow upload is repeated under another key, and only one of the two is committed. Both are lost."""
    objects = site.cluster.bucket.objects
    if keys := [key for key in objects if key.startswith("wal/") and tokens_in(objects[key][0])]:
        stem = "/" + world.chance.choice(keys).rpartition("/")[2].rpartition("-")[0] + "-"
        for key in [key for key in keys if stem in key]:
            site.lose_object(key)


async def _let_pass(site, seconds):
    disks.write_back()
    excuses.disks_flushed(site.logs)
    disks.skip(seconds)
    await asyncio.sleep(6)


@side_event
async def minutes_pass(site):
    await _let_pass(site, 120)


@event
async def hours_pass(site):
    await _let_pass(site, 4 * HOUR_S)


@event
async def day_passes(site):
    await _let_pass(site, GRACE_S + HOUR_S)


@event
async def lose_database(site):
    """Half the time every process crashes with it."""
    cluster = site.cluster
    cluster.kill(*(cluster.names if world.chance.random() < 0.5 else ["metadata"]))
    await rebuild(site, cluster.empty_database, is_bucket_behind=cluster.layout.is_durable)


@event
async def roll_back_database(site):
    """The database returns to the backup from before the first round, under the running cluster."""
    await rebuild(
        site,
        lambda: site.cluster.database.restore(site.backup),
        then=_await_alarm,
        is_bucket_behind=site.cluster.layout.is_durable,
    )


async def _await_alarm(site):
    """If nothing else is wrong, `aquifer status` must tell the operator to rebuild."""
    if site.events != ["roll_back_database"] or site.is_random:
        return
    for _ in range(5):
        outcome = await site.aquifer("status", "--json")
        if rules.knows_of_rollback(json.loads(outcome.out)["findings"]):
            return
        await asyncio.sleep(2)
    site.report(rules.Problem(rules.STATUS, "status misses a rollback", detail=str(outcome)))


@event
async def lose_region(site):
    """Only a replica of the bucket is left, which has missed some of the last writes and deletions."""
    cluster, objects = site.cluster, site.cluster.bucket.objects
    before = dict(objects)
    await asyncio.sleep(3)
    cluster.kill(*cluster.names)
    await site.operations_done()
    with site.losing_region():
        for key in sorted(objects.keys() ^ before.keys()):
            if world.chance.random() < 0.35:
                world.note(f"the replica has missed the last change of {key}")
                if not objects.pop(key, None):
                    objects[key] = before[key]
        for name in ("manager", *cluster.brokers):
            cluster.replace_disk(name)
    await rebuild(site, cluster.empty_database, is_bucket_behind=True)


async def rebuild(site, replace_database, *options, then=None, first=None, is_bucket_behind=False):
    """Follows "Restore a lost or outdated database", up to the step that resumes expiration.

    Args:
        then: Follows the loss, while the cluster still runs.
        first: Precedes the command, once the services have started.
    """
    cluster, lost_s = site.cluster, min(site.impaired_s, time.time())
    site.is_rebuilding = True
    site.circumstances.add("the database was rebuilt")
    replace_database()
    await asyncio.sleep(2)
    await site.operations_done()
    if then:
        await then(site)
    await site.repair()
    await cluster.stop("manager", *cluster.brokers)
    cluster.kill("metadata", "storage")
    await cluster.start("metadata")
    await cluster.start("storage")
    if first:
        await first()
    manifest = site.places.cluster_manifest()
    await site.insist("metadata", "rebuild", "--apply", *options, patience_s=120)
    site.database_lost(lost_s, manifest, is_bucket_behind=is_bucket_behind)
    await cluster.start(*cluster.names)
    await site.aquifer("access", "confirm", "--apply")
    site.is_rebuilding = False
