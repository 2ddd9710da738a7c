"""Keeps the clients of diskless topics within their availability zone."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.cluster_metadata.zones import by_zone, serving
from aquifer_core.config.topic import diskless_mode, is_coordinated
from aquifer_core.text.escaping import shortened

from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_ZONE: Final = re.compile(r"diskless_az=([^,;\s]+)")


def is_diskless(topic: TopicInfo | None) -> bool:
    """Whether new records of a topic go to WAL files."""
    return topic is not None and diskless_mode(topic.configs) is not None


def has_coordinated_topics(view: ClusterView) -> bool:
    """Whether the cluster has any."""
    return any(is_coordinated(topic.configs) for topic in view.topics.values())


def zone_of(client_id: str | None) -> str | None:
    """What follows `diskless_az=` in a `client.id`: the zone, and any suffix that a framework has added."""
    found = _ZONE.search(client_id or "")
    return found[1] if found else None


def named_rack(marked: str, racks: Iterable[str]) -> str | None:
    """The longest rack that a result of `zone_of` starts with, up to a separator."""
    matching = (
        rack
        for rack in racks
        if rack and marked.startswith(rack) and not marked[len(rack) : len(rack) + 1].isalnum()
    )
    rack = max(matching, key=len, default=None)
    if rack is None:
        _report_unknown(shortened(marked))
    return rack


def brokers_by_zone(
    view: ClusterView, listener: str, *, coordinated: bool
) -> dict[str, tuple[int, ...]]:
    """The brokers that can serve a kind of diskless topic through a listener."""
    return by_zone(serving(view.brokers.values(), coordinated=coordinated), listener)


@lru_cache(maxsize=1024)
def _report_unknown(zone: str) -> None:
    logger.warning(
        "unknown_zone",
        zone=zone,
        remedy="no broker has this broker.rack, so traffic may cross zones; correct diskless_az in the client.id",
    )
