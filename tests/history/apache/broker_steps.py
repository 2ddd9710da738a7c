"""Operations on Kafka's brokers and on Aquifer's services. Each takes the site, its target and a random generator."""

import asyncio
import shutil

from history.apache.cluster import CONTROLLER
from history.cluster import BROKER_IDS

# ruff: noqa: T201

_OUTAGE_S = (2, 7)


async def rolling_restart(site, _, rng):
    for broker_id in rng.sample(BROKER_IDS, len(BROKER_IDS)):
        await site.cluster.broker(broker_id).stop()
        await _bring_back(site, broker_id)


async def upgrade_kafka(site, target, rng):
    release = site.releases.pop(0)
    print(f"      installing Kafka {release.kafka.version} with {release.plugin}", flush=True)
    site.cluster.install(release)
    await rolling_restart(site, target, rng)


async def upgrade_plugin(site, target, rng):
    await upgrade_kafka(site, target, rng)


async def kill_broker(site, _, rng):
    broker_id = rng.choice(BROKER_IDS)
    await site.cluster.broker(broker_id).kill()
    await _bring_back(site, broker_id)


async def empty_disk(site, _, rng):
    cluster = site.cluster
    broker_id = rng.choice([number for number in BROKER_IDS if number != CONTROLLER])
    await cluster.broker(broker_id).stop()
    await asyncio.to_thread(shutil.rmtree, cluster.kafka.log_dirs(broker_id)[0])
    await _bring_back(site, broker_id)


async def elect_preferred(site, *_):
    for place in site.applications.places():
        await site.cluster.until_preferred_leads(place)


async def _bring_back(site, broker_id):
    await site.cluster.broker(broker_id).start()
    await site.cluster.until_in_sync([broker_id])


def _outage(process):
    async def operation(site, _, rng):
        child = site.child(process)
        # PostgreSQL's and the S3 server's own recovery is not the subject here.
        await (child.stop() if process in ("postgres", "s3") else child.kill())
        await asyncio.sleep(rng.uniform(*_OUTAGE_S))
        await child.start()

    operation.__name__ = f"{process.removesuffix('-1')}_outage"
    return operation


OUTAGES = tuple(map(_outage, ("metadata", "storage", "postgres", "s3", "manager", "replica-1")))
