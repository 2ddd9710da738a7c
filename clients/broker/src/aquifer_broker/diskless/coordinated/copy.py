"""A broker's copy of one coordinated partition: an ordinary log of placeholders that can be discarded at any time."""

import asyncio
from typing import Final

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.errors import NotLeaderError, UnavailableError
from aquifer_core.journal.entries import Bounds, batch_of, split_entries
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import log_key

from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.partition import Partition

_CATCH_UP_S: Final = 5.0


class Copy:
    """Implements `JournalLink` for the partition's home.

    Attributes:
        known: The bounds in the last update; None until what an earlier process left is discarded.
    """

    def __init__(self, partition: Partition, client: CoordinatorClient) -> None:
        self.partition: Final = partition
        self.key: Final = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        self.known: Bounds | None = None
        self.is_closed = False
        self._log = partition.log
        self._client = client
        self._version = -1

    def position(self) -> Position:
        """Where it stands, with the bounds that it proposes."""
        offset = 0 if self.known is None else self._log.log_end_offset
        return Position(self.key, offset, self._version, self.proposal())

    def proposal(self) -> Bounds:
        """The bounds as far as this copy has proof of them."""
        log, epoch = self._log, self.partition.leader_epoch
        if self.known is None:
            return Bounds(epoch)
        released = log.diskless.released_offset
        if released <= self.known.released_offset:
            start = max(log.log_start_offset, self.known.log_start_offset)
            return self.known._replace(leader_epoch=epoch, log_start_offset=start)
        last_epoch = log.leader_epochs.epoch_for_offset(released - 1)
        return Bounds(
            epoch, log.log_start_offset, released, -1 if last_epoch is None else last_epoch
        )

    def must_restart(self, update: Update) -> bool:
        """Whether the update does not continue the log."""
        if self.known is None and self._log.log_end_offset:
            return True
        return self._log.log_end_offset < update.bounds.released_offset

    async def restart(self, bounds: Bounds, bootstrap: RemoteBootstrap) -> None:
        """Empties the log, so that it continues after the released records."""
        log, start = self._log, bounds.log_start_offset
        if bounds.released_offset > start:
            await bootstrap(
                log,
                offset=bounds.released_offset - 1,
                epoch=bounds.released_epoch,
                log_start_offset=start,
                admit=self._admit,
            )
        else:
            await log.truncate_fully_and_start_at(bounds.released_offset, admit=self._admit)
        self.known, self._version = bounds, -1

    async def apply(self, update: Update) -> bool:
        """Appends what is new. Returns whether the log may lead from now on."""
        log = self._log
        batches = map(batch_of, split_entries(update.entries))
        new = [each for each in batches if each.last_offset >= log.log_end_offset]
        if new:
            if new[0].base_offset < log.log_end_offset:
                # The log start is inside a batch, which is copied whole.
                await log.truncate_fully_and_start_at(new[0].base_offset, admit=self._admit)
            await log.append(
                b"".join(each.data for each in new),
                leader_epoch=max(update.bounds.leader_epoch, self.partition.leader_epoch),
                origin=AppendOrigin.REPLICATION,
                admit=self._admit,
            )
        self._admit()
        log.set_high_watermark(log.log_end_offset)
        start = min(update.bounds.log_start_offset, log.log_end_offset)
        await log.increase_log_start_offset(start, reason="the journal's log start")
        self.known, self._version = update.bounds, update.version
        epoch = self.partition.leader_epoch
        has_joined = update.bounds.leader_epoch == epoch and log.log_end_offset >= update.end_offset
        if not has_joined or log.diskless.joined_epoch == epoch:
            return False
        await log.confirm_records()
        log.diskless.joined_epoch = epoch
        return True

    async def catch_up(self) -> None:
        [end_offset] = await self._client.sync([self.key])
        try:
            async with asyncio.timeout(_CATCH_UP_S):
                await self.partition.wait_until(lambda: self._log.log_end_offset >= end_offset)
        except TimeoutError as error:
            raise UnavailableError(
                f"the copy of {self._log.topic_id_partition} has not reached offset {end_offset}"
            ) from error

    async def await_mirror(self) -> None:
        await self._client.sync([], mirrored=True)

    def _admit(self) -> None:
        if self.is_closed:
            raise NotLeaderError(f"{self._log.topic_id_partition} has left this broker")
