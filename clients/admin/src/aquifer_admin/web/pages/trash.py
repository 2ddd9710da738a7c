"""The page of the trash."""

from typing import Final

from aiohttp import web

from aquifer_admin.trash.contents import grace_text
from aquifer_admin.web.pages.replica import replica_page
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.site import SITE, render_with_outage

routes: Final = web.RouteTableDef()


@routes.get("/trash")
async def _trash(request: web.Request) -> web.Response:
    """Renders the topics and the segments in the trash. A read replica shows its one page instead."""
    queries = request.app[SITE].queries
    if replica := await queries.read_replica():
        return await replica_page(request, replica)
    trash = await queries.trash()
    found = trash.value
    return await render_with_outage(
        request,
        "trash.html",
        trash=trash,
        grace=grace_text(found.state) if found else "",
        topics=page_of(request, found.topics if found else [], parameter="topics"),
        segments=page_of(request, found.segments_by_topic if found else []),
    )
