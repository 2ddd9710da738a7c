"""Tells the metadata service which records this broker is about to delete on purpose.

A *declaration* names a log and the start offset to which it is about to rise. The audit would
otherwise take the deleted records for lost.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.convert.known_bounds import BOUNDS_PER_MESSAGE
from aquifer_rpc.process.durability import flush_to_disk
from aquifer_rpc.process.supervised import SupervisedLoop

logger = structlog.get_logger(__name__)

Send = Callable[[Sequence[Declaration]], Awaitable[None]]
type _Pending = dict[tuple[TopicIdPartition, bool], Declaration]

_WAIT_S: Final = 3.0
_FILE: Final = "undeclared-log-starts"
_UNTIERED: Final = "untiered"


class StartDeclarations:
    """Sends declarations, many in one call. The owner enters `loop`.

    An outage of the metadata service must not fill the disks, so callers then go on deleting, and
    the declaration follows later. Until then it is kept in a file in `directory`, so that it
    outlives a restart. Tiering can be switched on or off meanwhile, so a log's tiered and untiered
    deletions are kept apart.
    """

    def __init__(
        self, send: Send, *, wait_s: float = _WAIT_S, directory: Path | None = None
    ) -> None:
        self._send = send
        self._wait_s = wait_s
        self._path = directory / _FILE if directory else None
        # The highest undelivered declaration, by log and by whether its deletion is untiered.
        self._pending = _read(self._path) if self._path else {}
        # Set when the next delivery has succeeded or failed. A delivery replaces it as it begins.
        self._next_delivery_ended = asyncio.Event()
        self._is_service_unavailable = False
        self.loop = SupervisedLoop(
            "log start declarations", self._deliver, interval_s=60.0, backoff_max_s=1.0
        )

    async def declare(self, starts: Sequence[Declaration]) -> None:
        """Queues declarations, and waits until they are recorded or the service turns out to be unavailable.

        It does not wait if the service is already known to be unavailable. The declarations that
        have not been delivered by then are appended to the file.
        """
        if not starts:
            return
        for start in starts:
            _add(self._pending, start)
        self.loop.wake()
        if not self._is_service_unavailable:
            ended = self._next_delivery_ended
            with suppress(TimeoutError):
                await asyncio.wait_for(ended.wait(), self._wait_s)
            if not ended.is_set():
                self._is_service_unavailable = True
        undelivered = [start for start in starts if _key(start) in self._pending]
        if self._path and undelivered:
            await asyncio.to_thread(_append, self._path, undelivered)

    async def _deliver(self) -> None:
        """Sends all pending declarations, and then wakes the callers of `declare`, even after a failure.

        The file is deleted once nothing is pending.
        """
        ended, self._next_delivery_ended = self._next_delivery_ended, asyncio.Event()
        try:
            waiting = iter(list(self._pending.values()))
            while batch := list(islice(waiting, BOUNDS_PER_MESSAGE)):
                await self._send(batch)
                for start in batch:
                    # A higher start may have been declared during the call.
                    if self._pending[_key(start)] == start:
                        del self._pending[_key(start)]
        except Exception:
            self._is_service_unavailable = True
            raise
        else:
            self._is_service_unavailable = False
            if self._path and not self._pending:
                with suppress(OSError):
                    self._path.unlink()
        finally:
            ended.set()


def _key(start: Declaration) -> tuple[TopicIdPartition, bool]:
    return start.where, start.is_untiered


def _add(pending: _Pending, start: Declaration) -> None:
    if start.offset >= pending.get(_key(start), start).offset:
        pending[_key(start)] = start


def _append(path: Path, starts: Sequence[Declaration]) -> None:
    """Appends declarations to the file. Each line begins with its line break, so that a torn one spoils no other."""
    try:
        with path.open("a") as file:
            for tip, offset, is_untiered in starts:
                mark = f" {_UNTIERED}" if is_untiered else ""
                file.write(f"\n{tip.topic_id} {tip.topic} {tip.partition} {offset}{mark}")
            file.flush()
            flush_to_disk(file.fileno())
    except OSError as error:
        logger.warning("log_starts_not_saved", path=str(path), error=str(error))


def _read(path: Path) -> _Pending:
    """Reads the saved declarations, and skips what cannot be read.

    A lost declaration causes a false finding of the audit, and can give a grace period to a
    deletion that should be final.
    """
    starts: _Pending = {}
    with suppress(OSError):
        for line in path.read_text(errors="replace").splitlines():
            with suppress(ValueError, AquiferError):
                topic_id, topic, number, offset, *marks = line.split()
                where = TopicIdPartition(KafkaUuid.parse(topic_id), topic, int(number))
                _add(starts, Declaration(where, int(offset), _UNTIERED in marks))
    return starts
