"""Reads entries from the journal again, for a tail (in-memory log) that has dropped them."""

import asyncio
import secrets
from itertools import takewhile

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.entries import batch_of, offset_of, split_entries
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import LogKey, log_name


class EntryReader:
    """Reads journal entries through its own coordinator session, one log at a time."""

    def __init__(self, client: CoordinatorClient) -> None:
        self._client = client
        self._session = secrets.randbits(62) + 1
        self._followed: set[LogKey] = set()
        self._turn = asyncio.Lock()

    async def entries(self, key: LogKey, offsets: range) -> bytes:
        """Returns a log's encoded journal entries for `offsets`, concatenated.

        Entries below the released offset, whose records are tiered or deleted, are left out.

        Raises:
            UnavailableError: The coordinator did not send an entry that is not released.
        """
        found: list[bytes] = []
        offset = offsets.start
        async with self._turn:
            while offset < offsets.stop:
                # `_followed` has the logs that the coordinator's session may still follow. The call
                # removes all but this one. The key is added first, in case the call fails.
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
                    # Everything up to here has been released, so start again after it.
                    found, offset = [], updates[0].bounds.released_offset
                    continue
                entries = split_entries(updates[0].entries if updates else b"")
                more = list(takewhile(lambda entry: offset_of(entry) < offsets.stop, entries))
                if not more:
                    raise UnavailableError(
                        f"the batch coordinator has not sent offset {offset} of {log_name(key)};"
                        " check it and PostgreSQL"
                    )
                found += more
                offset = batch_of(more[-1]).next_offset
        return b"".join(found)
