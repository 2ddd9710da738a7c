"""Tells the metadata service which records this broker is about to delete on purpose."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.known_bounds import BOUNDS_PER_MESSAGE
from aquifer_rpc.process.durability import flush_to_disk
from aquifer_rpc.process.supervised import SupervisedLoop

logger = structlog.get_logger(__name__)

Send = Callable[[Sequence[tuple[TopicIdPartition, int]]], Awaitable[None]]

_WAIT_S: Final = 3.0
_FILE: Final = "undeclared-log-starts"


class StartDeclarations:
    """Declares log starts, many in one call. The owner enters `loop`.

    An outage of the metadata service must not fill the disks, so callers then go on, and the declaration follows later.
    Until then it is kept in a file in `directory`, so that it outlives a restart.
    """

    def __init__(
        self, send: Send, *, wait_s: float = _WAIT_S, directory: Path | None = None
    ) -> None:
        self._send = send
        self._wait_s = wait_s
        self._path = directory / _FILE if directory else None
        self._pending = _read(self._path) if self._path else {}
        self._next_round = asyncio.Event()
        self._is_behind = False
        self.loop = SupervisedLoop(
            "log start declarations", self._deliver, interval_s=60.0, backoff_max_s=1.0
        )

    async def declare(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
        """Returns when the log starts are recorded, or the metadata service is found to be unavailable."""
        if not starts:
            return
        for where, offset in starts:
            self._pending[where] = max(offset, self._pending.get(where, 0))
        self.loop.wake()
        if not self._is_behind:
            ended = self._next_round
            with suppress(TimeoutError):
                await asyncio.wait_for(ended.wait(), self._wait_s)
            self._is_behind |= not ended.is_set()
        if self._path and (left := [start for start in starts if start[0] in self._pending]):
            await asyncio.to_thread(_append, self._path, left)

    async def _deliver(self) -> None:
        ended, self._next_round = self._next_round, asyncio.Event()
        try:
            waiting = iter(list(self._pending.items()))
            while some := list(islice(waiting, BOUNDS_PER_MESSAGE)):
                await self._send(some)
                for where, offset in some:
                    if self._pending[where] == offset:
                        del self._pending[where]
        except Exception:
            self._is_behind = True
            raise
        else:
            self._is_behind = False
            if self._path and not self._pending:
                with suppress(OSError):
                    self._path.unlink()
        finally:
            ended.set()


def _append(path: Path, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
    """Appends declarations to the file. Each line begins with its line break, so that a torn one spoils no other."""
    try:
        with path.open("a") as file:
            for tip, offset in starts:
                file.write(f"\n{tip.topic_id} {tip.topic} {tip.partition} {offset}")
            file.flush()
            flush_to_disk(file.fileno())
    except OSError as error:
        logger.warning("log_starts_not_saved", path=str(path), error=str(error))


def _read(path: Path) -> dict[TopicIdPartition, int]:
    """Reads the saved declarations. What cannot be read costs only a false finding of the audit."""
    starts: dict[TopicIdPartition, int] = {}
    with suppress(OSError):
        for line in path.read_text(errors="replace").splitlines():
            with suppress(ValueError, AquiferError):
                topic_id, topic, number, offset = line.split()
                where = TopicIdPartition(KafkaUuid.parse(topic_id), topic, int(number))
                starts[where] = max(int(offset), starts.get(where, 0))
    return starts
