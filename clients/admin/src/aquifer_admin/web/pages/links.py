"""The page of the links, which copy another cluster's topics."""

from typing import Final

from aiohttp import web

from aquifer_admin.web.pages.replica import replica_page
from aquifer_admin.web.paging import page_of
from aquifer_admin.web.site import SITE, render_with_outage

routes: Final = web.RouteTableDef()


@routes.get("/links")
async def _links(request: web.Request) -> web.Response:
    """Renders the links, each with its own page of topics. A read replica shows its one page instead."""
    queries = request.app[SITE].queries
    if replica := await queries.read_replica():
        return await replica_page(request, replica)
    links = await queries.links()
    pages = [
        page_of(request, link.topics, parameter=f"link{number}")
        for number, link in enumerate(links.value or ())
    ]
    return await render_with_outage(request, "links.html", links=links, pages=pages)
