"""Reads entries from the journal again, for a tail that has let go of them."""

import asyncio
import secrets
from itertools import takewhile

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.entries import batch_of, offset_of, split_entries
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import LogKey, log_name


class EntryReader:
    """Has one session with the coordinator, which follows one log at a time."""

    def __init__(self, client: CoordinatorClient) -> None:
        self._client = client
        self._session = secrets.randbits(62) + 1
        self._followed: set[LogKey] = set()
        self._turn = asyncio.Lock()

    async def entries(self, key: LogKey, offsets: range) -> bytes:
        """Implements `Journal.entries` for any log."""
        found: list[bytes] = []
        offset = offsets.start
        async with self._turn:
            while offset < offsets.stop:
                self._followed.add(key)
                updates = await self._client.follow(
                    self._session,
                    [Position(key, offset)],
                    self._followed - {key},
                    opens=True,
                    max_wait_s=0,
                )
                self._followed = {key}
                if updates and updates[0].bounds.released_offset > offset:
                    found, offset = [], updates[0].bounds.released_offset
                    continue
                entries = split_entries(updates[0].entries if updates else b"")
                if not (
                    more := [*takewhile(lambda entry: offset_of(entry) < offsets.stop, entries)]
                ):
                    raise UnavailableError(
                        f"the batch coordinator has not sent offset {offset} of {log_name(key)};"
                        " check it and PostgreSQL"
                    )
                found += more
                offset = batch_of(more[-1]).next_offset
        return b"".join(found)
