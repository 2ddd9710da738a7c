"""Keeps a read replica from calling a topic unknown that its source has just created."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from aquifer_core.cluster_metadata.read_replica import SourceTopics
from aquifer_core.errors import AquiferError
from aquifer_core.runtime.gathered import RequestBatcher
from cachetools import TTLCache

from aquifer_broker.cluster.view import ClusterView

_WAIT_S: Final = 5.0
_LISTING_INTERVAL_S: Final = 1.0
_REMEMBERED_NAMES: Final = 10_000
_REMEMBERED_S: Final = 60.0


class NewTopics:
    """Asks the source about the topics that clients name and the view lacks, at most once a second.

    A client that keeps asking for a missing topic waits only the first time, since its fetches may
    share the connection.
    """

    def __init__(
        self, *, pattern: str, view: ClusterView, listing: Callable[[], Awaitable[SourceTopics]]
    ) -> None:
        """`listing` returns the source's topics, of which the replica has those that match `pattern`."""
        self._pattern = re.compile(pattern)
        self._view = view
        self._listing = listing
        self._listed_s = -inf
        self._missing: TTLCache[str, None] = TTLCache(_REMEMBERED_NAMES, _REMEMBERED_S)
        self._lookups: RequestBatcher[Sequence[str], list[str]] = RequestBatcher(
            self._existing, most_together=_REMEMBERED_NAMES
        )

    async def wait_for(self, names: Collection[str]) -> None:
        """Waits until each named topic that exists at the source is in this broker's cluster view.

        It gives up after 5 s, or if the source fails. Topics that are still missing are remembered,
        so that later calls do not wait for them.
        """
        matching = [name for name in names if self._pattern.fullmatch(name)]
        if unasked := [name for name in matching if name not in self._missing]:
            with suppress(AquiferError, TimeoutError):
                async with asyncio.timeout(_WAIT_S):
                    at_source = await self._lookups.answer(unasked)
                    await self._view.wait_until(
                        lambda: all(map(self._view.topic, at_source)), _WAIT_S
                    )
        self._missing.update((name, None) for name in matching if self._view.topic(name) is None)

    async def _existing(self, requests: Sequence[Sequence[str]]) -> list[list[str]]:
        now_s = asyncio.get_running_loop().time
        await asyncio.sleep(max(0, self._listed_s + _LISTING_INTERVAL_S - now_s()))
        self._listed_s = now_s()
        listed = {topic.name for topic in (await self._listing()).topics}
        return [[name for name in names if name in listed] for names in requests]
