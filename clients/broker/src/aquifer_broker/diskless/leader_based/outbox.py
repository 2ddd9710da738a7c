"""Groups the messages of one event loop iteration into one request per broker."""

from collections.abc import Awaitable, Callable, Iterable
from itertools import repeat
from typing import Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import UnavailableError

logger = structlog.get_logger(__name__)

_REQUEST_BYTES: Final = 4 << 20
"""The size at which a request is split, well below what a broker accepts."""

Send = Callable[[int, bytes], Awaitable[None]]
"""Delivers a payload to a broker, possibly this one, or raises `UnavailableError`."""
_Posted = tuple[bytes, Callable[[str], None] | None]


class Outbox:
    """Queues messages by broker. Requests to different brokers run in parallel."""

    def __init__(self, send: Send, tasks: TaskOwner) -> None:
        self._send = send
        self._tasks = tasks
        self._queues: dict[int, list[_Posted]] = {}

    def post(self, broker_id: int, message: bytes) -> None:
        """Queues a message. A failure is only logged."""
        self._queue(broker_id).append((message, None))

    def post_all(
        self, broker_id: int, messages: Iterable[bytes], on_failure: Callable[[str], None]
    ) -> None:
        """Queues messages. `on_failure` is called once, with the cause, if any of them may not have arrived."""
        self._queue(broker_id).extend(zip(messages, repeat(on_failure)))

    def _queue(self, broker_id: int) -> list[_Posted]:
        if (queue := self._queues.get(broker_id)) is None:
            queue = self._queues[broker_id] = []
            self._tasks.start(self._flush(broker_id))
        return queue

    async def _flush(self, broker_id: int) -> None:
        """Sends a broker's queued messages, split into requests of about `_REQUEST_BYTES`."""
        queue = self._queues.pop(broker_id)
        start = size_bytes = 0
        notified: set[Callable[[str], None]] = set()
        for end, (message, _) in enumerate(queue, 1):
            size_bytes += len(message)
            if size_bytes >= _REQUEST_BYTES or end == len(queue):
                await self._deliver(broker_id, queue[start:end], notified)
                start, size_bytes = end, 0

    async def _deliver(
        self, broker_id: int, queue: list[_Posted], notified: set[Callable[[str], None]]
    ) -> None:
        """Sends messages as one request, and calls their failure callbacks if it fails.

        `notified` collects the callbacks that were called, so that none is called twice.
        """
        try:
            await self._send(broker_id, b"".join([message for message, _ in queue]))
        except UnavailableError as error:
            logger.warning("commit_message_not_delivered", broker_id=broker_id, error=str(error))
            for _, on_failure in queue:
                if on_failure is not None and on_failure not in notified:
                    notified.add(on_failure)
                    on_failure(str(error))
