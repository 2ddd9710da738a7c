"""Asks the source's storage services whether their store works. A read would learn that only at its deadline."""

import asyncio
from collections.abc import Sequence
from typing import Final

from aquifer_client.services.health import HealthClient
from aquifer_core.errors import AquiferError, DeadlineExceededError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.channel import Channel
from aquifer_rpc.dependency_health import OBJECT_STORE

_DEADLINE_S: Final = 5.0


async def store_outage(broker: str, channels: Sequence[Channel]) -> Finding | None:
    """Returns a finding if every storage service hangs, or reports that its object store is unavailable."""
    causes = await asyncio.gather(*map(_cause, channels))
    if not causes or not all(causes):
        return None
    return FindingCode.SOURCE_UNAVAILABLE.found(
        broker,
        f"{broker} cannot read the source's records: {causes[0]}",
        "run `aquifer status` at the source",
    )


async def _cause(channel: Channel) -> str | None:
    """Returns why one storage service cannot serve reads, or None if it shows no outage."""
    try:
        health = HealthClient(channel, deadline_s=_DEADLINE_S)
        trouble = await health.dependency_trouble(OBJECT_STORE)
    except DeadlineExceededError:
        return "the source's storage service does not answer"
    except AquiferError:
        return None  # The service may be restarting, so `SourceProbe` decides.
    return None if trouble is None else f"the source's object store is unavailable: it {trouble}"
