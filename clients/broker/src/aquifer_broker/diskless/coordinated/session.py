"""A broker's session with the coordinator, in which it asks for new journal entries.

A *tail* is the in-memory log of a coordinated partition, and its *position* says how far it has
followed the journal. The coordinator remembers the positions of a session, and answers with
*updates*: what each tail lacks.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from typing import Final

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import LogKey

# A coordinator that hangs is noticed only after this time and the call's deadline.
_MAX_WAIT_S: Final = 2.0


class FollowSession:
    """Long-polls the coordinator for updates, one request at a time, and sends only the positions that changed.

    Attributes:
        requests: The number of requests begun.
    """

    def __init__(
        self,
        client: CoordinatorClient,
        position_of: Callable[[LogKey], Position | None],
        on_opening: Callable[[], Iterable[LogKey]],
    ) -> None:
        """`position_of` returns None for a log to forget; `on_opening` returns all logs."""
        self.requests = 0
        self._client = client
        self._position_of = position_of
        self._on_opening = on_opening
        self._id: int | None = None  # None until the coordinator has opened the session.
        self._dirty: dict[LogKey, None] = {}  # The logs whose positions are to be sent, in order.
        # Set during a long poll. Making this timeout expire cancels the request.
        self._waiting: asyncio.Timeout | None = None

    @property
    def has_news(self) -> bool:
        """Whether the coordinator has yet to be told of a position, or of a log's removal."""
        return bool(self._dirty)

    def tell(self, key: LogKey) -> None:
        """Sends a log's position with the next request. A request that is waiting for updates is cancelled."""
        self._dirty[key] = None
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.reschedule(0)

    async def updates(self, *, may_wait: bool = True) -> list[Update]:
        """Sends the changed positions, and returns the updates that the tails lack.

        After applying an update, call `tell` for its log. The coordinator repeats the update until
        it gets the log's new position.

        The result is empty if `tell` cancelled the request. It is also empty if the coordinator
        does not know the session, and the next call then opens a new session.

        Raises:
            AquiferError: The coordinator is unavailable.
        """
        opens = self._id is None
        session = self._id or secrets.randbits(62) + 1
        if opens:
            self._dirty = dict.fromkeys(self._on_opening())
        # The logs in this request. They become dirty again unless the request succeeds.
        unconfirmed = list(islice(self._dirty, COORDINATOR_REQUEST.most))
        positions, forgotten = [], []
        for key in unconfirmed:
            del self._dirty[key]
            if (position := self._position_of(key)) is None:
                forgotten.append(key)
            else:
                positions.append(position)
        # An urgent request is answered at once, and is not a long poll. `tell` never cancels it, so
        # constant changes cannot starve it.
        is_urgent = (
            not may_wait
            or opens
            or self.has_news  # More positions have changed than fit this request.
            or any(position.version < 0 for position in positions)  # A tail wants an update now.
        )
        self.requests += 1
        try:
            with suppress(TimeoutError):
                # `tell` cancels the request by making this timeout expire.
                async with asyncio.timeout(None) as waiting:
                    self._waiting = None if is_urgent else waiting
                    updates = await self._client.follow(
                        session,
                        positions,
                        forgotten,
                        opens=opens,
                        max_wait_s=0 if is_urgent else _MAX_WAIT_S,
                    )
                    self._id, unconfirmed = session, []
                    return updates
        except ConcurrentUpdateError:  # The coordinator does not know the session.
            self._id = None
        finally:
            self._waiting = None
            self._dirty.update(dict.fromkeys(unconfirmed))
        return []
