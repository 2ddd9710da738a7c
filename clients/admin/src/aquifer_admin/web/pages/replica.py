"""The one page of a read replica, which has no bytes, costs or segments of its own."""

import asyncio

from aiohttp import web

from aquifer_admin.health.read_replica import ReadReplicaState
from aquifer_admin.services.peer import Role
from aquifer_admin.web.attention import findings
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.site import SITE, render


async def replica_page(request: web.Request, replica: ReadReplicaState) -> web.Response:
    """Renders the page that a read replica shows instead of the overview, the list of topics or a topic.

    If the URL names a topic, only that topic is listed.
    """
    queries = request.app[SITE].queries
    services, health = await asyncio.gather(queries.services(), queries.health())
    metadata_services = [
        service for service in services.value or () if service.role is Role.METADATA
    ]
    name = request.match_info.get("name")
    return render(
        request,
        "replica.html",
        replica=replica,
        page=page_of(request, [topic for topic in replica.topics if name in (None, topic.topic)]),
        health=health,
        findings=findings(metadata_services, health.value),
    )
