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
        self._id: int | None = None
        self._dirty: dict[LogKey, None] = {}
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

        The coordinator repeats a log's update until `tell` has the log's new position sent. Returns
        an empty list if `tell` cancelled the request, or if the coordinator does not know the
        session; in that case the next call opens a new one.

        Raises:
            AquiferError: The coordinator is unavailable.
        """
        opens, session = self._id is None, self._id or secrets.randbits(62) + 1
        if opens:
            self._dirty = dict.fromkeys(self._on_opening())
        unconfirmed = list(islice(self._dirty, COORDINATOR_REQUEST.most))
        positions, forgotten = [], []
        for key in unconfirmed:
            del self._dirty[key]
            if (position := self._position_of(key)) is None:
                forgotten.append(key)
            else:
                positions.append(position)
        # An urgent request expects an answer at once, as a position with a negative version does.
        # It is never cancelled, so constant changes cannot starve it.
        is_urgent = opens or self.has_news or any(position.version < 0 for position in positions)
        is_urgent |= not may_wait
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
        except ConcurrentUpdateError:
            self._id = None
        finally:
            self._waiting = None
            self._dirty.update(dict.fromkeys(unconfirmed))
        return []
