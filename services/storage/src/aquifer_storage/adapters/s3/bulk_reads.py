"""Reads many small objects with direct requests, which run on the event loop and save CPU time."""

import asyncio
from contextlib import suppress

from aquifer_storage.adapters.long_keys import split_key
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.direct_requests import UnusualResponseError
from aquifer_storage.adapters.s3.store import S3ObjectStore


class S3BulkReader(S3ObjectStore):
    """A store whose reads of whole objects are first tried as direct requests."""

    def __init__(self, options: S3Options) -> None:
        super().__init__(options)
        self._turns = asyncio.Semaphore(options.connections)

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        """Reads a range of an object, with a direct request on the event loop if possible.

        A direct request is tried only for a whole object. It needs credentials that are already
        fetched, and a key with no part so long that the store may keep it under a split name.

        All other reads take the base class's way, through a worker thread. So does a read whose
        direct request gets an unusual response, because only the base class handles errors.
        """
        async with self._turns:
            is_whole_with_short_key = (
                not position and length_bytes is None and split_key(key) == key
            )
            credentials = self._client.credentials()
            if is_whole_with_short_key and credentials is not None and not self._direct.is_paused:
                url, request = self._client.signed("GET", key, credentials)
                with (
                    suppress(UnusualResponseError),
                    self.totals.record("get_object", key) as record,
                ):
                    data = (await self._direct.send(url, request)).body
                    record.received(len(data))
                    return data
            return await super().get(key, position, length_bytes)
