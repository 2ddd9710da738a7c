"""The overview, and the list of topics.

A query returns a `Reading`, whose `value` is None while it is pending or if it has failed.
"""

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
    """Runs the overview's queries, and returns the values for its template.

    Only the services that the deployment needs give findings. A read replica needs only the
    metadata service, and Apache Kafka without broker nodes needs no manager.
    """
    services, health, brokers, wal, usage = await asyncio.gather(
        queries.services(), queries.health(), queries.brokers(), queries.wal(), queries.usage()
    )
    has_no_nodes = brokers.value is not None and not brokers.value.has_nodes
    kafka_clusters = usage.value.extents.clusters.of_kafka if usage.value else ()
    # Findings come from `checked_services`, and the page lists `services`.
    checked_services = services.value or []
    if services.value and await queries.read_replica():
        checked_services = [service for service in services.value if service.role is Role.METADATA]
        services = replace(services, value=checked_services)
    elif services.value and has_no_nodes:
        # Stopped managers are marked as not needed. With Apache Kafka, they are not listed at all.
        checked_services = without_nodes(services.value)
        shown = [
            row
            for row in checked_services
            if not kafka_clusters or row.state is not State.NOT_NEEDED
        ]
        services = replace(services, value=shown)
    with_brokers = (view for view in kafka_clusters if view.snapshot.brokers)
    kafka_loads = {view.kafka_cluster_id: await view.broker_loads() for view in with_brokers}
    node_loads = brokers.value.loads if brokers.value else ()
    all_loads = chain(node_loads, *kafka_loads.values())
    max_partitions = max((load.replicas + load.homes for load in all_loads), default=0)
    traffic = current_traffic(usage)
    return {
        "zones": _by_zone(node_loads),
        "kafka_zones": {
            cluster_id: _by_zone(cluster_loads) for cluster_id, cluster_loads in kafka_loads.items()
        },
        "max_partitions": max_partitions,
        "services": services,
        "health": health,
        "brokers": brokers,
        "wal": wal,
        "usage": usage,
        "traffic": traffic,
        "is_measuring": traffic is not None and traffic.is_pending,
        "plots": usage.current.value.plots if usage.current.value else None,
        "has_no_nodes": has_no_nodes,
        "findings": findings(checked_services, health.value),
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
    """Renders one page of the topics that match the search, ordered by name, cost or traffic."""
    if replica := await request.app[SITE].queries.read_replica():
        return await replica_page(request, replica)
    usage = await request.app[SITE].queries.usage()
    search = request.query.get("search", "").strip()
    topics, wanted = usage.value.costs.topics if usage.value else (), search.casefold()
    found = [topic for topic in topics if wanted in topic.extents.name.casefold()]
    order, traffic = request.query.get("order"), current_traffic(usage)
    if order != "cost":  # The topics arrive in order of cost.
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
