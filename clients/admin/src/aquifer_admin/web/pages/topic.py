"""A topic's page: its traffic and settings, a bar for each partition, and the selected partition's details.

The details are its groups, its segments and the explanations of `aquifer why`. A query returns a
`Reading`, which has a `value`, an `error`, or neither while it is pending. A query that does not
apply to the topic is replaced by `_not_asked`, and gives None.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from aiohttp import web
from aquifer_core.config.conversion import conversion_of
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition

from aquifer_admin.costs.extents import PartitionExtents, TopicExtents
from aquifer_admin.output import documents
from aquifer_admin.output.kinds import Kind
from aquifer_admin.web.bars import bar_of
from aquifer_admin.web.explanations import shown_explanations
from aquifer_admin.web.pages.replica import replica_page
from aquifer_admin.web.paging import page_of, whole_number
from aquifer_admin.web.queries import Queries, current_traffic
from aquifer_admin.web.readings import Reading
from aquifer_admin.web.site import SITE, render, render_with_outage

routes: Final = web.RouteTableDef()

_BARS_PER_PAGE: Final = 16
_SEGMENTS_PER_PAGE: Final = 15


@routes.get("/topics/{name}")
async def _topic(request: web.Request) -> web.Response:
    """Renders the page of the topic with the URL's name and, if given, its id.

    The topic comes from `usage`, the cached reading of all topics. A topic that is newer than that
    reading is read separately, and has no cost or traffic yet.
    """
    queries, name = request.app[SITE].queries, request.match_info["name"]
    if replica := await queries.read_replica():
        return await replica_page(request, replica)
    wanted_id = request.query.get("id")
    usage = await queries.usage()
    source: Reading[Any] = usage  # The reading that the topic comes from.
    known_topics = usage.value.extents.topics if usage.value else ()
    same_name = [topic for topic in known_topics if topic.name == name]
    is_in_usage = any(wanted_id in (None, topic.topic_id) for topic in same_name)
    if usage.value and not is_in_usage:
        source = await queries.topics_named(name)
        same_name = list(source.value.topics) if source.value else []
    if source.error is not None:
        raise source.error
    if source.value is None:
        return await render_with_outage(request, "waiting.html", title=name, source=source)
    topic = _choose_topic(same_name, wanted_id)
    costs = usage.value.costs if usage.value else None
    cost = costs and next((costed for costed in costs.topics if costed.extents is topic), None)
    traffic = current_traffic(usage)
    # The page reloads itself while the topic's write rate needs a later reading.
    is_measuring = traffic is not None and (
        source is not usage or topic.topic_id in traffic.pending
    )
    return render(
        request,
        "topic.html",
        source=source,
        traffic=traffic,
        is_measuring=is_measuring,
        notices=costs.notices if costs else (),
        topic=topic,
        namesakes=[namesake for namesake in same_name if namesake is not topic],
        cost=cost,
        currency=costs and costs.prices.currency,
        **await _partitions(request, queries, topic),
    )


def _choose_topic(named: Sequence[TopicExtents], topic_id: str | None) -> TopicExtents:
    """Returns the topic with `topic_id` among topics of one name.

    Clusters that share the services may share a name. Without an id, the broker nodes' topic is
    preferred.
    """
    for topic in sorted(named, key=lambda topic: topic.is_apache_kafka):
        if topic_id in (None, topic.topic_id):
            return topic
    raise RemoteResourceNotFoundError(
        "No topic of this name has this id. It may have been deleted and created again."
    )


async def _partitions(
    request: web.Request, queries: Queries, topic: TopicExtents
) -> dict[str, Any]:
    """Returns the template's values for one page of partitions, the selected partition and the whole topic.

    The selected partition is the one that the URL names, or else the first on the page.
    """
    requested_index = _index_of(topic.partitions, _query_number(request, "partition"))
    page = page_of(request, topic.partitions, _BARS_PER_PAGE, showing=requested_index or 0)
    selected = page.rows[0] if requested_index is None else topic.partitions[requested_index]
    number, offset = selected.partition, _query_number(request, "offset")
    segment_id = KafkaUuid.parse(text) if (text := request.query.get("segment")) else None
    where = TopicIdPartition(KafkaUuid.parse(topic.topic_id), topic.name, number)
    cluster, info = topic.cluster, topic.layout
    has_segment_metadata = not topic.why_segments_unknown
    positions_query = (
        queries.positions(cluster, info)
        if cluster and info and topic.has_settings
        else _not_asked()
    )
    why_query = (
        queries.why(cluster, where, offset) if cluster and _is_tiered(topic) else _not_asked()
    )
    segments_query = queries.segments(where) if has_segment_metadata else _not_asked()
    history_query = (
        queries.history(RemoteLogSegmentId(where, segment_id))
        if segment_id and has_segment_metadata
        else _not_asked()
    )
    topic_values, positions, why, segments, history = await asyncio.gather(
        _state(queries, topic), positions_query, why_query, segments_query, history_query
    )
    outage = topic_values["outage"]
    if why and why.value:
        # An outage changes whether an offset can be called readable, so the explanations stay
        # pending until the services' state is known.
        rows = shown_explanations(why.value, topic.kind, has_outage=bool(outage.value))
        why = Reading(is_pending=True) if outage.is_missing else replace(why, value=rows)
    positions_by_partition = defaultdict(list)
    if positions and positions.value:
        for position in positions.value.offsets:
            positions_by_partition[position.partition].append(position)
    newest_first = segments.value[::-1] if segments and segments.value else []
    segment_page = page_of(request, newest_first, _SEGMENTS_PER_PAGE, "segment_page")

    return {
        **topic_values,
        "page": page,
        "bars": [bar_of(row, positions_by_partition[row.partition]) for row in page.rows],
        "selected": bar_of(selected, positions_by_partition[number]),
        "replicas": info.partition(number) if info else None,
        "positions": positions,
        "why": why,
        "segments": segments,
        "segment_page": segment_page,
        "segment_rows": list(map(documents.segment, segment_page.rows)),
        "history": history,
    }


async def _state(queries: Queries, topic: TopicExtents) -> dict[str, Any]:
    """Reads what concerns the whole topic: its settings, its conversion, and what is down."""
    cluster, topic_info = topic.cluster, topic.layout
    settings_query = (
        queries.settings(cluster, topic_info)
        if cluster and topic_info and topic.has_settings
        else _not_asked()
    )
    conversion_query = (
        queries.conversion(topic_info)
        if topic_info and conversion_of(topic_info.configs)
        else _not_asked()
    )
    # A coordinated topic also depends on the batch coordinators of its partitions' shards.
    coordinators_query = (
        queries.coordinator_outage(cluster, {info.shard for info in topic_info.partitions})
        if cluster and topic_info and topic.kind is Kind.COORDINATED
        else _not_asked()
    )
    settings, conversion, outage, coordinator_errors = await asyncio.gather(
        settings_query, conversion_query, queries.outage(), coordinators_query
    )
    if coordinator_errors:
        outage = replace(outage, value=[*(outage.value or ()), *coordinator_errors])
    return {"configs": settings, "conversion": conversion, "outage": outage}


def _is_tiered(topic: TopicExtents) -> bool:
    return topic.kind is not Kind.CLASSIC or bool(topic.remote_segments)


async def _not_asked() -> None:
    return None


def _query_number(request: web.Request, name: str) -> int | None:
    text = request.query.get(name, "").strip()
    return whole_number(text, name) if text else None


def _index_of(partitions: Sequence[PartitionExtents], number: int | None) -> int | None:
    """Returns the index of partition `number` in `partitions`, or None if no number was asked for."""
    if number is None:
        return None
    for index, partition in enumerate(partitions):
        if partition.partition == number:
            return index
    raise RemoteResourceNotFoundError(
        f"This topic has no partition {number}; the highest is {partitions[-1].partition}."
    )
