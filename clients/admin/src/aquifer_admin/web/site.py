"""What all pages share, and how one is rendered."""

from dataclasses import dataclass
from typing import Any, Final

import jinja2
from aiohttp import web

from aquifer_admin.traces.client import TraceQueries
from aquifer_admin.web.queries import Queries
from aquifer_admin.web.readings import OUTDATED_S, Reading
from aquifer_admin.web.settings import ConsoleSettings
from aquifer_admin.web.visitors import Visitors

_LIVE_REFRESH_S: Final = 5
_PENDING_REFRESH_S: Final = 2
_OUTDATED_MS: Final = 1000 * OUTDATED_S


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """The parts of a running console. `visitors` is None while security is off."""

    settings: ConsoleSettings
    queries: Queries
    collector: TraceQueries | None
    visitors: Visitors | None
    templates: jinja2.Environment


SITE: Final = web.AppKey("site", Site)


async def render_with_outage(request: web.Request, template: str, **values: Any) -> web.Response:
    """A page that begins with what is down, if anything is."""
    return render(request, template, outage=await request.app[SITE].queries.outage(), **values)


def render(
    request: web.Request,
    template: str,
    *,
    status: int = 200,
    is_measuring: bool = False,
    **values: Any,
) -> web.Response:
    """Renders a template as a page.

    The page reloads itself while a `Reading` (a query's cached result) among `values` is missing or
    outdated, while `is_measuring` is set, or if the URL has `?live`.
    """
    site = request.app[SITE]
    readings = [value for value in values.values() if isinstance(value, Reading)]
    age_ms = max((reading.age_ms for reading in readings), default=None)
    is_outdated = any(
        reading.is_stale or (reading.is_pending and reading.age_ms > _OUTDATED_MS)
        for reading in readings
    )
    is_waiting = is_outdated or is_measuring or any(reading.is_missing for reading in readings)
    is_live = "live" in request.query
    refresh_s: int | None = None
    if is_waiting:
        refresh_s = _PENDING_REFRESH_S
    elif is_live:
        refresh_s = _LIVE_REFRESH_S

    def changed(**parameters: object) -> str:
        """A link to this page with other parameters; None removes one."""
        query = {**request.query, **parameters}
        kept = {key: str(value) for key, value in query.items() if value is not None}
        return f"?{request.rel_url.with_query(kept).raw_query_string}"

    text = site.templates.get_template(template).render(
        section=request.path.split("/")[1],
        query=request.query,
        changed=changed,
        age_ms=age_ms,
        is_outdated=is_outdated,
        is_measuring=is_measuring,
        is_live=is_live,
        refresh_s=refresh_s,
        is_secure=site.visitors is not None,
        settings=site.settings,
        **values,
    )
    return web.Response(text=text, status=status, content_type="text/html")
