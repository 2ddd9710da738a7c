"""The sweep of old objects meets the data of abandoned uploads, and that of live segments whose
manifests are missing.
"""

import asyncio

from aquifer_core.ids import KafkaUuid

from simulation.model import rules
from simulation.operations.events import day_passes
from simulation.operations.registry import side_event
from simulation.places import segment_id
from simulation.plan import Plan

SWEPT = "the sweep has deleted an abandoned upload"
_SWEEP_S = 16


@side_event
async def sweep_without_manifests(site):
    """Each segment gets a twin that was never finished, and lacks its own manifest until the sweep has met both."""
    objects = site.cluster.bucket.objects
    await site.operations_done()
    records = [e for log in site.logs for e in log.records if site.places.segments(e.token)]
    keys = sorted({key for each in records for key in site.places.segments(each.token)})
    twins = {key.replace(segment_id(key), str(KafkaUuid.random())): objects[key] for key in keys}
    names = (f"{key.removesuffix('.log')}.manifest" for key in keys)
    manifests = {name: objects.pop(name) for name in names}
    objects.update(twins)
    for _ in range(2):
        await day_passes(site)
    await asyncio.sleep(_SWEEP_S)
    site.reached[SWEPT] += len(twins.keys() - objects.keys())
    objects.update({key: each for key, each in manifests.items() if key not in objects})
    # Caches can serve the records for the rest of the run, so no reading would miss them.
    if lost := [each for each in records if not site.places.segments(each.token)]:
        site.report(
            rules.Problem(rules.RECORDS, "the sweep has deleted live data", detail=str(lost))
        )


def plans(_chance):
    scripts = [(state,) for state in ("tiered", "tiered_in_transaction", "merged")]
    yield Plan(layout="disks", scripts=scripts, events=[("sweep_without_manifests",)])
