"""What happens to Kafka's brokers, and the recoveries that differ beside Kafka."""

import asyncio
import time

from simulation.kafka.cluster import KAFKA_BROKERS
from simulation.kafka.commands import REBUILT
from simulation.machine.world import world
from simulation.model import excuses
from simulation.operations.events import rebuild
from simulation.operations.registry import side_event


@side_event
async def kafka_crashes(site):
    site.cluster.kill(*KAFKA_BROKERS)
    await site.cluster.start(*KAFKA_BROKERS)


@side_event
async def kafka_broker_is_forgotten(site):
    """A broker stops, and returns although the operator has given it up."""
    name, broker_id = world.chance.choice(list(KAFKA_BROKERS.items()))
    await site.cluster.stop(name)
    await site.aquifer("kafka", "forget", site.cluster.kafka.cluster_id, str(broker_id))


@side_event
async def kafka_is_forgotten(site):
    """The operator gives up a cluster that still runs."""
    await site.aquifer("kafka", "forget", site.cluster.kafka.cluster_id)


@side_event
async def kafka_loses_database(site):
    site.cluster.kill("metadata")
    await _rebuild_segments(site, site.cluster.empty_database)


@side_event
async def kafka_database_rolls_back(site):
    await _rebuild_segments(site, lambda: site.cluster.database.restore(site.backup))


@side_event
async def kafka_loses_region(site):
    """Only the bucket is left, and a broker node serves its records. No other event of Kafka can follow."""
    cluster = site.cluster
    cluster.kill(*cluster.names)
    await site.operations_done()
    with site.losing_region():
        cluster.replace_disk("manager")
        cluster.replace_kafka()
    for log in site.logs:
        excuses.kafka_lost(log, site.places.survey)
    site.client.own_names.clear()
    site.circumstances.add(REBUILT)
    await rebuild(site, cluster.empty_database, "--broker=1", is_bucket_behind=True)


async def _rebuild_segments(site, replace_database):
    """Follows "Apache Kafka" in the manual's page on recovery."""
    cluster, lost_s = site.cluster, min(site.impaired_s, time.time())
    replace_database()
    await asyncio.sleep(2)
    await cluster.stop(*KAFKA_BROKERS)
    cluster.kill("metadata", "storage")
    await cluster.start("metadata")
    await cluster.start("storage")
    await site.insist("metadata", "rebuild", "--segments-only", "--apply", patience_s=120)
    site.circumstances.add(REBUILT)
    site.database_lost(lost_s, site.places.cluster_manifest(), is_bucket_behind=True)
    await cluster.start(*cluster.names)
    await site.recover()
