"""The one page of a read replica, which has no bytes, costs or segments of its own."""

import asyncio

from aiohttp import web

from aquifer_admin.health.read_replica import ReadReplicaState
from aquifer_admin.services.peer import Role
from aquifer_admin.web.attention import findings
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.site import SITE, render


async def replica_page(request: web.Request, replica: ReadReplicaState) -> web.Response:
    """Stands in for the overview, the list of topics and each topic."""
    queries = request.app[SITE].queries
    services, health = await asyncio.gather(queries.services(), queries.health())
    own = [service for service in services.value or () if service.role is Role.METADATA]
    name = request.match_info.get("name")
    return render(
        request,
        "replica.html",
        replica=replica,
        page=page_of(request, [topic for topic in replica.topics if name in (None, topic.topic)]),
        health=health,
        findings=findings(own, health.value),
    )
