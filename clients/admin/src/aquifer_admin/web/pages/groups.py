"""The list of groups, and one group with its members and lag.

A query returns a `Reading`, which has a `value`, an `error`, or neither while it is pending.
"""

from typing import Any, Final

from aiohttp import web
from aquifer_core.errors import InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.views.groups import Groups
from aquifer_admin.web.paging import page_of, whole_number
from aquifer_admin.web.site import SITE, render_with_outage

routes: Final = web.RouteTableDef()

_APACHE_KAFKA: Final = "kafka"
_GROUPS_PER_PAGE: Final = 25
_MEMBERS_PER_PAGE: Final = 25


@routes.get("/groups")
async def _groups(request: web.Request) -> web.Response:
    """Renders one page of the groups whose ids contain the search text."""
    queries = request.app[SITE].queries
    groups, template_values = await _cluster(request)
    search = request.query.get("search", "").strip()
    matching_ids: list[str] = []
    if groups is None:
        # The query for the clusters is pending or has failed, and the page shows that instead.
        ids = template_values["clusters"]
    else:
        ids = await queries.group_ids(groups)
        wanted = search.casefold()
        matching_ids = [group_id for group_id in ids.value or () if wanted in group_id.casefold()]
    page = page_of(request, matching_ids, _GROUPS_PER_PAGE)
    rows = await queries.group_rows(groups, page.rows) if groups and page.rows else None
    return await render_with_outage(
        request, "groups.html", ids=ids, search=search, page=page, rows=rows, **template_values
    )


@routes.get("/groups/{name:[^/]+}")
async def _group(request: web.Request) -> web.Response:
    """Renders a group, with one page of its partitions and one of its members."""
    # Browsers resolve the path segments `.` and `..`, so links name such groups in the query.
    group_id = request.query.get("id", request.match_info["name"])
    search = request.query.get("topic", "").strip()
    page_number = whole_number(request.query.get("page", "1"), "page")
    groups, template_values = await _cluster(request)
    if groups is None:
        # The query for the clusters is pending or has failed, and the page shows that instead.
        detail = template_values["clusters"]
    else:
        detail = await request.app[SITE].queries.group(groups, group_id, search, page_number)
    if isinstance(detail.error, RemoteResourceNotFoundError):
        raise detail.error
    members = (detail.value.members if detail.value else None) or ()
    return await render_with_outage(
        request,
        "group.html",
        group_id=group_id,
        search=search,
        detail=detail,
        members=page_of(request, members, _MEMBERS_PER_PAGE, "member_page"),
        **template_values,
    )


async def _cluster(request: web.Request) -> tuple[Groups | None, dict[str, Any]]:
    """Returns the groups of the cluster that the URL names, and the values that both templates need.

    Without `?cluster=kafka`, the broker nodes are preferred. The groups are None while the query
    for the clusters is pending or has failed.
    """
    wanted = request.query.get("cluster")
    if wanted not in (None, _APACHE_KAFKA):
        raise InvalidRequestError(f"The cluster must be `{_APACHE_KAFKA}`, or left out.")
    clusters = await request.app[SITE].queries.group_clusters()
    groups = None
    if found := clusters.value:
        groups = found.apache_kafka if wanted else found.nodes or found.apache_kafka
        if groups is None:
            raise RemoteResourceNotFoundError("No cluster of Apache Kafka uses these services.")
    return groups, {"clusters": clusters, "cluster": wanted}
