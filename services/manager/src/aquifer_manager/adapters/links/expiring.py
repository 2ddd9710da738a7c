"""Finds the copied offsets that retention would delete as soon as their topics were promoted."""

import math
from collections.abc import Collection
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.topic import TopicCopy
from aquifer_manager.domain.links.checklist import Item, expiring_offsets

_TOPICS_PER_REQUEST: Final = 100
_DEADLINE_S: Final = 60.0
_PAUSE_FACTOR: Final = 100
"""A count reads every segment's row, so the next one waits this many times as long."""


class ExpiringOffsets:
    """For each linked topic, the number of offsets that retention would delete after a promotion."""

    def __init__(self, context: LinkContext) -> None:
        self._context = context
        self._counts: dict[str, int] = {}
        self._due_s = -math.inf

    def items(self, copies: Collection[TopicCopy]) -> list[Item]:
        """The open item of the checklist for some topics."""
        return expiring_offsets(
            {copy.name: count for copy in copies if (count := self._counts.get(copy.topic_id))}
        )

    async def count(self, copies: Collection[TopicCopy], *, anyway: bool) -> None:
        """Has the metadata service count the expiring offsets of `copies`, the linked topics.

        A count reads every segment's row, so a pause of `_PAUSE_FACTOR` times its duration follows.
        During that pause, this does nothing unless `anyway` is set.
        """
        context = self._context
        began_s = context.clock.monotonic_s()
        if began_s < self._due_s and not anyway:
            return
        topics = [
            pb.TopicRetention(
                topic_id=copy.topic_id,
                retention_ms=-1 if configs.retention_ms is None else configs.retention_ms,
                retention_bytes=-1 if configs.retention_bytes is None else configs.retention_bytes,
            )
            for copy in copies
            if (configs := copy.configs) is not None and configs.expires
        ]
        counts: dict[str, int] = {}
        for start in range(0, len(topics), _TOPICS_PER_REQUEST):
            response = await context.service.count_expiring_offsets.within(_DEADLINE_S)(
                topics=topics[start : start + _TOPICS_PER_REQUEST]
            )
            counts.update(response.offsets)
        self._counts = counts
        self._due_s = began_s + _PAUSE_FACTOR * (context.clock.monotonic_s() - began_s)
