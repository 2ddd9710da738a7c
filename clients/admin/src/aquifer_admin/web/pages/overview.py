"""The overview, and the list of topics."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain, groupby
from typing import Any, Final

from aiohttp import web

from aquifer_admin.health.processes import State, without_nodes
from aquifer_admin.moves.load import BrokerLoad
from aquifer_admin.services.peer import Role
from aquifer_admin.web.attention import findings
from aquifer_admin.web.pages.replica import replica_page
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.queries import Queries, current_traffic
from aquifer_admin.web.site import SITE, render, render_with_outage

routes: Final = web.RouteTableDef()


async def read(queries: Queries) -> dict[str, Any]:
    """The values of the overview."""
    services, health, brokers, wal, usage = await asyncio.gather(
        queries.services(), queries.health(), queries.brokers(), queries.wal(), queries.usage()
    )
    has_no_nodes = brokers.value is not None and not brokers.value.has_nodes
    clusters = usage.value.extents.clusters.of_kafka if usage.value else ()
    needed = services.value or []
    if services.value and await queries.read_replica():
        needed = [service for service in services.value if service.role is Role.METADATA]
        services = replace(services, value=needed)
    elif services.value and has_no_nodes:
        needed = without_nodes(services.value)
        shown = [row for row in needed if not clusters or row.state is not State.NOT_NEEDED]
        services = replace(services, value=shown)
    with_brokers = (view for view in clusters if view.snapshot.brokers)
    of_kafka = {view.kafka_cluster_id: await view.broker_loads() for view in with_brokers}
    loads = brokers.value.loads if brokers.value else ()
    return {
        "zones": _by_zone(loads),
        "kafka_zones": {key: _by_zone(own_loads) for key, own_loads in of_kafka.items()},
        "max_partitions": max(
            (load.replicas + load.homes for load in chain(loads, *of_kafka.values())), default=0
        ),
        "services": services,
        "health": health,
        "brokers": brokers,
        "wal": wal,
        "usage": usage,
        "traffic": (traffic := current_traffic(usage)),
        "is_measuring": traffic is not None and traffic.is_pending,
        "plots": usage.current.value.plots if usage.current.value else None,
        "has_no_nodes": has_no_nodes,
        "findings": findings(needed, health.value),
    }


def _by_zone(loads: Sequence[BrokerLoad]) -> dict[str | None, list[BrokerLoad]]:
    return {zone: list(own) for zone, own in groupby(loads, lambda load: load.rack)}


@routes.get("/")
async def _overview(request: web.Request) -> web.Response:
    queries = request.app[SITE].queries
    if replica := await queries.read_replica():
        return await replica_page(request, replica)
    return render(request, "overview.html", **await read(queries))


@routes.get("/topics")
async def _topics(request: web.Request) -> web.Response:
    if replica := await request.app[SITE].queries.read_replica():
        return await replica_page(request, replica)
    usage = await request.app[SITE].queries.usage()
    search = request.query.get("search", "").strip()
    topics, wanted = usage.value.costs.topics if usage.value else (), search.casefold()
    found = [topic for topic in topics if wanted in topic.extents.name.casefold()]
    order, traffic = request.query.get("order"), current_traffic(usage)
    if order != "cost":
        found.sort(key=lambda topic: topic.extents.name)
    if order == "traffic" and traffic:
        written = {key: rate.bytes_per_s for key, rate in traffic.topics.items()}
        found.sort(key=lambda topic: -written.get(topic.extents.topic_id, 0))
    return await render_with_outage(
        request,
        "topics.html",
        usage=usage,
        traffic=traffic,
        is_measuring=traffic is not None and traffic.is_pending,
        search=search,
        page=page_of(request, found),
    )
