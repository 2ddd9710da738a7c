"""Recent traces of the embedded collector, and one trace as a waterfall."""

import asyncio
import re
from collections import Counter
from typing import Final

from aiohttp import web
from aquifer_core.errors import InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.traces.values import Activity
from aquifer_admin.web.site import SITE, render

routes: Final = web.RouteTableDef()

_LISTED: Final = 100


@routes.get("/traces")
async def _recent(request: web.Request) -> web.Response:
    """Renders the recent traces, filtered by the URL's topic, activity and `failed` flag."""
    collector, found = request.app[SITE].collector, None
    topic, activity = request.query.get("topic", "").strip(), request.query.get("activity", "")
    if activity and activity not in list(Activity):
        raise InvalidRequestError(f"The activity must be one of: {', '.join(Activity)}.")
    if collector is not None:
        found = await collector.recent(
            topic or None,
            activity=Activity(activity) if activity else None,
            failed_only="failed" in request.query,
            limit=_LISTED,
        )
        if not activity:
            # Successful calls among the services (`OTHER`) go last, because they are the most
            # frequent and the least asked for.
            found.sort(key=lambda trace: trace.activity is Activity.OTHER and trace.ok)
    return render(request, "traces.html", traces=found, topic=topic, activities=list(Activity))


@routes.get("/traces/{trace_id}")
async def _trace(request: web.Request) -> web.Response:
    """Renders one trace as a waterfall, and lists the traces that are related to it."""
    collector, trace_id = request.app[SITE].collector, request.match_info["trace_id"].lower()
    if not re.fullmatch(r"[0-9a-f]{32}", trace_id):
        raise RemoteResourceNotFoundError("A trace id has 32 hexadecimal digits.")
    if collector is None:
        return render(request, "traces.html", traces=None, trace_id=trace_id)
    trace, related = await asyncio.gather(collector.trace(trace_id), collector.related(trace_id))
    if trace is None:
        raise RemoteResourceNotFoundError(
            f"The collector does not have trace {trace_id}. It keeps only recent traces, in memory,"
            " and new ones take a few seconds to arrive."
        )
    # Rare activities come first, or the trace of a segment's copy would get lost among those of its
    # many Produce requests.
    counts = Counter(trace.summary.activity for trace in related)
    related.sort(key=lambda trace: counts[trace.summary.activity])
    # Never 0, because the waterfall divides by it.
    total_ms = max((span.start_ms + span.duration_ms for span in trace.spans), default=0) or 1
    services = list(dict.fromkeys(span.service for span in trace.spans))
    return render(
        request, "trace.html", trace=trace, related=related, total_ms=total_ms, services=services
    )
