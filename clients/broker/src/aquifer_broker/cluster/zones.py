"""Reads the availability zone that a client of diskless topics names in its `client.id`."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import structlog
from aquifer_core.text.escaping import shortened

from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_ZONE: Final = re.compile(r"diskless_az=([^,;\s]+)")


def zone_of(client_id: str | None) -> str | None:
    """What follows `diskless_az=` in a `client.id`: the zone, and any suffix that a framework has added."""
    found = _ZONE.search(client_id or "")
    return found[1] if found else None


def named_rack(marked: str, racks: Iterable[str]) -> str | None:
    """Returns the rack that a client names, or None, with a warning, if no broker has that rack.

    `marked` is what follows `diskless_az=` in the `client.id`. A framework may have added a suffix,
    so a rack matches if `marked` starts with it and no letter or digit follows. For example,
    `az1-consumer-3` matches the rack `az1`, but `az10` does not. The longest match wins.
    """
    matching = (
        rack
        for rack in racks
        if rack and marked.startswith(rack) and not marked[len(rack) : len(rack) + 1].isalnum()
    )
    rack = max(matching, key=len, default=None)
    if rack is None:
        _report_unknown(shortened(marked))
    return rack


def client_rack(view: ClusterView, client_id: str | None) -> str | None:
    """The rack that a `client.id` names, if a broker has it."""
    marked = zone_of(client_id)
    return marked and named_rack(marked, (broker.rack for broker in view.brokers.values()))


@lru_cache(maxsize=1024)
def _report_unknown(zone: str) -> None:
    logger.warning(
        "unknown_zone",
        zone=zone,
        remedy="no broker has this broker.rack, so traffic may cross zones; correct diskless_az in the client.id",
    )
