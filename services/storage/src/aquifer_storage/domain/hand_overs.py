"""Hand-overs: small immutable objects that record where a topic's logs stood when it was converted
to a coordinated topic.

A rebuild needs them for the conversions that are newer than the cluster manifest.
"""

import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Final

from aquifer_core.errors import InvalidRequestError, RemoteResourceNotFoundError

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

_NAME: Final = re.compile(r"([\w-]{1,128})/(\d{20})-[0-9a-f]{32}\.json\.gz", re.ASCII)
"""A hand-over's name. Group 1 is the cluster id, and group 2 the version."""
_KEYS_PER_DELETE: Final = 100


class HandOvers:
    """Reads and writes the hand-overs under a key prefix."""

    def __init__(
        self, objects: ObjectStore, key_prefix: str, require_identity: Callable[[], Awaitable[None]]
    ) -> None:
        self._require_identity = require_identity
        self._objects = objects
        self._prefix = f"{key_prefix}{INTERNAL_FOLDER}conversions/"

    async def put(self, cluster_id: str, version: int, data: bytes) -> None:
        """Writes a hand-over. Its name has a digest of the content, so a repetition adds nothing."""
        name = f"{cluster_id}/{version:020d}-{hashlib.sha256(data).hexdigest()[:32]}.json.gz"
        if not (data and _NAME.fullmatch(name)):
            raise InvalidRequestError(
                f"the hand-over is empty, or has an invalid cluster id {cluster_id!r} or version {version}"
            )
        await self._require_identity()
        await self._objects.create(self._prefix + name, data)

    async def read(self, cluster_id: str) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the key and the content of each of a cluster's hand-overs."""
        for name in await self._names():
            if name[1] == cluster_id:
                # During the rehearsal of a rebuild, the running cluster may delete a listed object.
                with suppress(RemoteResourceNotFoundError):
                    yield name.string, await self._objects.get(name.string)

    async def delete(self, cluster_id: str, until_version: int) -> None:
        """Deletes a cluster's hand-overs up to a version, inclusive."""
        keys = [
            key_match.string
            for key_match in await self._names()
            # The groups are the cluster id and the version.
            if key_match[1] == cluster_id and int(key_match[2]) <= until_version
        ]
        for start in range(0, len(keys), _KEYS_PER_DELETE):
            await self._require_identity()
            await self._objects.delete(keys[start : start + _KEYS_PER_DELETE])

    async def cluster_ids(self) -> list[str]:
        """The clusters that have hand-overs."""
        return sorted({name[1] for name in await self._names()})

    async def _names(self) -> list[re.Match[str]]:
        """Lists the hand-overs as matches of `_NAME`, whose `string` is the whole key."""
        return [
            name
            async for info in self._objects.list_objects(self._prefix)
            if (name := _NAME.fullmatch(info.key, len(self._prefix)))
        ]
