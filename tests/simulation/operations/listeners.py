"""A broker starts with a file in which the clients' listener has another name and port."""

import asyncio
import json

from simulation.model import rules
from simulation.operations.events import victim
from simulation.operations.registry import side_event
from simulation.users.application import RESULTS

_HAS_WORK = "a broker without the clients' listener gets work that another could do"
_UNNAMED = "status does not name a broker without the clients' listener"


@side_event
async def misname_listener(site):
    """It runs so until the round's recovery."""
    cluster, name = site.cluster, victim(site)
    await cluster.stop(name)
    for _ in range(10):  # Only brokers that clients have used set the standard.
        await site.client.topic(RESULTS)
    usual = cluster.options.get(name, {})
    cluster.options[name] = usual | {
        "listeners": f"INTERNAL://{cluster.hosts[name]}:9093",
        "listener.security.protocol.map": "INTERNAL:PLAINTEXT",
    }

    async def repair():
        await cluster.stop(name)
        cluster.options[name] = usual

    site.repairs.append(repair)
    await cluster.start(name, patience_s=15)
    if site.events == ["misname_listener"] and name in cluster.ready:
        await asyncio.sleep(2)
        await _check(site, cluster.processes[name].program)


async def _check(site, node):
    own = node.config.node_id
    led = [info for _, info in node.view.partitions() if info.leader == own]
    is_coordinator = any(
        node.services.placement.coordinator(f"group-{number}").broker_id == own
        for number in range(20)
    )
    if is_coordinator or any(node.config.is_stateless or len(info.isr) > 1 for info in led):
        site.report(rules.Problem(rules.TRUTH, _HAS_WORK, detail=str(led)))
    outcome = await site.aquifer("status", "--json")
    found = {(each["code"], each["subject"]) for each in json.loads(outcome.out)["findings"]}
    if ("broker_differs", f"broker {own}") not in found:
        site.report(rules.Problem(rules.STATUS, _UNNAMED, detail=str(outcome)))
