"""Waits for the logs that are on their way to the trash."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError

from aquifer_admin.services.connection import Session
from aquifer_admin.trash.in_place import describe_leaders

_MOMENT_S: Final = 0.5


async def await_hidden_logs(session: Session, names: Collection[str]) -> None:
    """Gives the leaders of deleted topics a moment to move their logs to the trash. Until then, `trash list` may count too few records."""
    with suppress(AquiferError, TimeoutError):
        async with asyncio.timeout(_MOMENT_S):
            snapshot = await session.metadata.snapshot()
            answering = {each.broker_id for each in snapshot.brokers if each.broker_log_address}
            epochs = {
                topic.id_of(info.partition): info.leader_epoch
                for topic in snapshot.hidden_topics
                if topic.name in names and not is_coordinated(topic.configs)
                for info in topic.partitions
                if info.leader in answering
            }
            while epochs:
                await asyncio.sleep(_MOMENT_S / 20)
                for where, log in (await describe_leaders(session, snapshot, epochs)).items():
                    # A leader that has not heard of the deletion is in the epoch before it.
                    if log.leader_epoch >= epochs[where]:
                        del epochs[where]
