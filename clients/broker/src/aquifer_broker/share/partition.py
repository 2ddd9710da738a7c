"""A share partition: a delivery window with its durable copy, for one leader epoch."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

import structlog
from aquifer_core.cluster_metadata.groups import GroupStateStore, ShareState
from aquifer_core.errors import (
    ConcurrentUpdateError,
    DeadlineExceededError,
    NotLeaderError,
    UnavailableError,
)
from aquifer_core.runtime.manifest_attempts import ManifestAttempts

from aquifer_broker.hosting.partition import Partition
from aquifer_broker.share.window import DeliverySettings, DeliveryWindow

logger = structlog.get_logger(__name__)

InitialOffset = Callable[[str, Partition], Awaitable[int]]
"""Where a group starts in a partition for which it has no state."""


class SharePartition:
    """One share group's delivery state in one partition.

    `window` tracks which records are available, locked or finished. An instance *claims* the stored
    state with a random token, which its writes must then carry.

    A failure of the store makes the instance stale, and a new instance continues from the stored
    state. An outage during the first write is the exception. That write waits until a cluster
    manifest is in the bucket. The instance is kept so that a retry waits for the same manifest,
    which `_first_write` remembers, and not for a newer one.

    Attributes:
        waiters: Events of long polls, set when records may have become available.
        record_bytes: Average size of recently delivered records, for sizing reads.
    """

    def __init__(
        self, group_id: str, hosted: Partition, store: GroupStateStore, settings: DeliverySettings
    ) -> None:
        self.hosted: Final = hosted
        self.window = DeliveryWindow(-1, (), settings)
        self.waiters: set[asyncio.Event] = set()
        self.record_bytes = 1024
        self._group_id = group_id
        self._store = store
        self._leader_epoch = hosted.leader_epoch
        self._token = secrets.randbits(62) + 1
        self._lock = asyncio.Lock()
        self._saved_revision = 0  # The window's revision at the last successful write.
        # Set once the state is claimed. `_loaded` follows when the first write has succeeded.
        self._first_write: ManifestAttempts | None = None
        self._loaded = False
        self._failed = False

    @property
    def is_stale(self) -> bool:
        """Whether the store has failed or the leader epoch has ended, so that this instance must be replaced."""
        return self._failed or not self.hosted.leads_in(self._leader_epoch)

    @property
    def is_ready(self) -> bool:
        """Whether the window may be used."""
        return self._loaded and not self.is_stale

    @property
    def is_dirty(self) -> bool:
        """Whether the window has unsaved changes."""
        return self.window.revision > self._saved_revision

    async def load(self, initial_offset: InitialOffset) -> None:
        """Claims the stored state, builds the window from it, and writes the window back.

        A later call only repeats the write. That write fails if a reset has ended the claim.
        `initial_offset` gives the start for a group that has no state in this partition.
        """
        async with self._exclusive():
            if self._first_write is None:  # The state is not claimed yet.
                identity, log = self.hosted.topic_id_partition, self.hosted.log
                state = await self._store.claim_share(
                    self._group_id,
                    identity.topic_id,
                    identity.partition,
                    self._leader_epoch,
                    self._token,
                )
                # In a coordinated partition, the previous leader may have delivered records that
                # this broker's log has yet to get.
                await log.catch_up()
                start = state.start_offset
                if start < 0:
                    start = await initial_offset(self._group_id, self.hosted)
                self.window = DeliveryWindow(start, state.ranges, self.window.settings)
                self.window.fit(log.log_start_offset, log.log_end_offset)
                self._first_write = ManifestAttempts()
            with self._first_write.attempt():
                await self._write()
            self._loaded = True

    async def save(self) -> None:
        """Returns once the current state is durable. Concurrent callers share writes."""
        if not self.is_dirty:
            return
        wanted = self.window.revision
        self._wake()
        async with self._exclusive():
            if self._saved_revision < wanted:
                await self._write()

    async def _write(self) -> None:
        """Stores a snapshot of the window, and logs records that have reached the delivery limit."""
        identity, window = self.hosted.topic_id_partition, self.window
        revision, exhausted = window.revision, window.exhausted
        state = ShareState(
            topic_id=identity.topic_id,
            partition=identity.partition,
            start_offset=window.start_offset,
            ranges=window.snapshot(),
        )
        await self._store.write_share(
            self._group_id, state, self._token, revision, is_first=not self._loaded
        )
        self._saved_revision = revision
        if exhausted:
            window.exhausted -= exhausted
            logger.warning(
                "share_delivery_limit_reached",
                group=self._group_id,
                partition=str(identity),
                records=exhausted,
            )

    def _wake(self) -> None:
        for waiter in self.waiters:
            waiter.set()

    @asynccontextmanager
    async def _exclusive(self) -> AsyncIterator[None]:
        """Holds the lock for an access to the store, and makes this instance stale if the access fails.

        An outage during the first write leaves it usable.

        Raises:
            NotLeaderError: This instance is stale already, or its claim on the stored state has
                ended.
        """
        async with self._lock:
            if self.is_stale:
                raise NotLeaderError("the share partition has moved or was reloaded; fetch again")
            try:
                yield
            except BaseException as error:
                is_first_write = self._first_write is not None and not self._loaded
                is_outage = isinstance(error, UnavailableError | DeadlineExceededError)
                self._failed = not (is_first_write and is_outage)
                self._wake()
                if isinstance(error, ConcurrentUpdateError):
                    raise NotLeaderError(error.message) from error
                raise
