"""The overview, and the list of topics."""

import asyncio
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

from aiohttp import web

from aquifer_admin.services.peer import Role
from aquifer_admin.web.attention import findings
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.queries import Queries
from aquifer_admin.web.site import SITE, render

routes: Final = web.RouteTableDef()


async def read(queries: Queries) -> dict[str, Any]:
    """The values of the overview."""
    services, health, brokers, wal, usage = await asyncio.gather(
        queries.services(), queries.health(), queries.brokers(), queries.wal(), queries.usage()
    )
    has_no_nodes = brokers.value is not None and not brokers.value.has_nodes
    # Only broker nodes need a manager; Apache Kafka has its own.
    needed = [
        each
        for each in services.value or ()
        if each.is_serving or not (has_no_nodes and each.role is Role.MANAGER)
    ]
    topics = usage.value.extents.topics if usage.value else ()
    if services.value and any(each.is_apache_kafka for each in topics):
        services = replace(services, value=needed)
    loads = brokers.value.loads if brokers.value else ()
    return {
        "zones": {zone: list(own) for zone, own in groupby(loads, lambda each: each.rack)},
        "most_partitions": max((each.replicas + each.homes for each in loads), default=0),
        "services": services,
        "health": health,
        "brokers": brokers,
        "wal": wal,
        "usage": usage,
        "has_no_nodes": has_no_nodes,
        "needed": needed,
        "findings": findings(needed, health.value),
    }


@routes.get("/")
async def _overview(request: web.Request) -> web.Response:
    return render(request, "overview.html", **await read(request.app[SITE].queries))


@routes.get("/topics")
async def _topics(request: web.Request) -> web.Response:
    usage = await request.app[SITE].queries.usage()
    search = request.query.get("search", "").strip()
    topics, wanted = usage.value.costs.topics if usage.value else (), search.casefold()
    found = [each for each in topics if wanted in each.extents.name.casefold()]
    if request.query.get("order") != "cost":
        found.sort(key=lambda each: each.extents.name)
    return render(request, "topics.html", usage=usage, search=search, page=page_of(request, found))
