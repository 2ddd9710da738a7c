"""Producer state in the copies of coordinated partitions, which lag behind their journal."""

import asyncio
from collections.abc import Iterable

from aquifer_core.errors import AquiferError

from aquifer_broker.replication.partition import Partition


async def catch_up(partitions: Iterable[Partition]) -> set[Partition]:
    """Waits until copies have every acknowledged batch and marker, and returns those that could not get them."""
    behind: set[Partition] = set()

    async def wait(partition: Partition) -> None:
        try:
            if (journal := partition.log.diskless.journal) is not None:
                await journal.catch_up()
        except AquiferError:
            behind.add(partition)

    await asyncio.gather(*(wait(each) for each in partitions if each.log.config.is_coordinated))
    return behind
