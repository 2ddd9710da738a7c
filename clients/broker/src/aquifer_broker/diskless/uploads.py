"""Uploads a WAL file, and repeats a stalled upload under the file's second name.

The storage service repeats a late PUT under the same name, but a store may make the repeat wait for
the stalled PUT. docs/internals/wal.md explains why both PUTs must stay conditional.
"""

import asyncio
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.concurrency.transfers import SMALL_BYTES, Transfer, Transfers
from aquifer_core.concurrency.write_repeater import WriteRepeater
from aquifer_core.errors import AquiferError
from aquifer_rpc.telemetry import semconv

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.storage_probe import probe_sections
from aquifer_broker.diskless.store_pace import SLOW_S, StorePace
from aquifer_broker.protocol.recent_traffic import RECENT

logger = structlog.get_logger(__name__)

_PROBE_EVERY_S: Final = 2.0

Attempts = list[asyncio.Task[WalFileId | Exception]]
"""The uploads of one file. Each returns the name under which it has stored the file, or its error."""


class WalUploads:
    """The uploads of one WAL writer.

    While large files are slow, it uploads a tiny one now and then. That shows whether the store is
    alive, and what its latency is.
    """

    def __init__(
        self,
        store: WalStore,
        tasks: TaskOwner,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` is also called for files that will not be committed, so that they are deleted without a scan."""
        self._transfers = Transfers()
        self.pace = StorePace(self._transfers)
        self._store = store
        self._tasks = tasks
        self._repeater = WriteRepeater[WalFileId](tasks)
        self._on_stored = on_stored
        self._now_s = asyncio.get_running_loop().time
        self._watcher: asyncio.Task[None] | None = None  # Runs `_watch`.
        self._probing: asyncio.Task[None] | None = None  # Uploads the tiny file, or *probe*.
        # A recent file id from which a probe's name is derived, and the probe's content.
        self._probe_template: tuple[WalFileId, Sequence[WalSection]]

    async def put(
        self, file: WalFileId, sections: Sequence[WalSection], timeout_s: float, running: Attempts
    ) -> WalFileId:
        """Uploads a WAL file, and returns whichever of its two names was stored first.

        If the first attempt stalls, a second one uploads the same content as `file.repeat`. Only
        the returned name may be committed.

        Args:
            file: The file's first name.
            sections: The file's batches.
            timeout_s: The time for both attempts together. It restarts whenever the store finishes
                another file, unless a much faster upload has shown that this upload is stuck.
            running: A list that receives the attempts' tasks. On return it holds the slower
                attempt, if any, which keeps `sections` in memory until it ends. For a large file
                that attempt is cancelled.

        Raises:
            AquiferError: The last attempt failed. Both names may or may not exist.
            TimeoutError: The last attempt timed out, with the same consequence.
        """
        size_bytes = sum(sum(map(len, section.batches)) for section in sections)
        timeout_s *= self.pace.patience  # Above 1 while the store is slow even for small files.
        first_attempt: Transfer | None = None

        async def write(name: WalFileId) -> None:
            """Makes one attempt. The second attempt takes over the deadline of the first."""
            nonlocal first_attempt
            async with self._transfers.run(size_bytes, timeout_s) as upload:
                if first_attempt is None:
                    first_attempt = upload
                else:
                    logger.info("wal_put_repeated", file=str(file))
                    upload.timeout.reschedule(first_attempt.timeout.when())
                await self._store.put(name, sections)
            self._stored(upload, name, sections)

        def may_repeat() -> bool:
            return first_attempt is not None and self._transfers.may_have_stalled(first_attempt)

        if size_bytes > SMALL_BYTES:
            # Large uploads are spaced out while the link is full, and are watched for slowness.
            now_s = self._now_s()
            delay_s = self.pace.take_start_s(size_bytes, now_s) - now_s
            if delay_s:
                await asyncio.sleep(delay_s)
            self._probe_template = file, probe_sections(sections[0].topic_id_partition)
            if self._watcher is None or self._watcher.done():
                self._watcher = self._tasks.start(self._watch(timeout_s))
        try:
            return await self._repeater.run(write, file, file.repeat, running, may_repeat)
        finally:
            if size_bytes > SMALL_BYTES:
                for attempt in running:
                    attempt.cancel()

    def _stored(self, upload: Transfer, name: WalFileId, sections: Sequence[WalSection]) -> None:
        self.pace.note_stored(upload, self._now_s())
        telemetry.PUTS.add(1, {semconv.OUTCOME.key: "ok"})
        RECENT.current().wal_puts += 1
        self._on_stored(name, sections)

    async def _watch(self, timeout_s: float) -> None:
        """Watches the store's pace for as long as large files are being uploaded.

        It lowers the limit of bytes under way if an upload is far overdue. While uploads are slow,
        it measures the store's latency with a tiny upload (a probe), unless a small upload has
        finished recently.
        """
        await asyncio.sleep(SLOW_S)
        while (upload := self._transfers.oldest_large()) is not None:
            now_s = self._now_s()
            self.pace.note_waiting(upload, now_s)
            is_slow = now_s - upload.started_s >= SLOW_S or self.pace.slow_s(now_s)
            latency_age_s = now_s - self.pace.small_stored_s
            is_probe_due = is_slow and latency_age_s >= max(_PROBE_EVERY_S, self.pace.horizon_s)
            if is_probe_due and (self._probing is None or self._probing.done()):
                self._probing = self._tasks.start(self._put_probe(timeout_s))
            await asyncio.sleep(SLOW_S / 2)

    async def _put_probe(self, timeout_s: float) -> None:
        """Uploads a tiny file under a random name to measure the store's latency, ignoring failure."""
        template, sections = self._probe_template
        name = WalFileId(
            template.epoch, template.broker_id, template.broker_epoch, secrets.randbits(61)
        )
        with suppress(AquiferError, TimeoutError):
            async with self._transfers.run(0, timeout_s) as upload:
                await self._store.put(name, sections)
            self._stored(upload, name, sections)
