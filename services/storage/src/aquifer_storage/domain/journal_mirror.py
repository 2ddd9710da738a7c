"""The coordinators' journal in the store: immutable objects, each its rounds and their CRC-32C."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final

from aquifer_core.errors import AquiferError, CorruptDataError, InvalidRequestError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.journal.store import MirrorObject

from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

_CLUSTER_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
_NAME: Final = re.compile(r"(\d{1,19})/(\d{1,9})-(\d{1,19})-(\d{1,19})", re.ASCII)
_CRC_BYTES: Final = 4
_FOLDER: Final = f"{INTERNAL_FOLDER}journal/"


async def mirrored_clusters(objects: ObjectStore, key_prefix: str) -> list[str]:
    """The clusters that have a mirror under a key prefix."""
    prefix, found = key_prefix + _FOLDER, set()
    async for each in objects.list_objects(prefix):
        cluster_id, _, name = each.key.removeprefix(prefix).partition("/")
        if _CLUSTER_ID.fullmatch(cluster_id) and _NAME.fullmatch(name):
            found.add(cluster_id)
    return sorted(found)


class JournalMirrors:
    """Reads and writes the mirrors of all clusters under a key prefix."""

    def __init__(
        self,
        objects: ObjectStore,
        key_prefix: str,
        require_identity: Callable[[], Awaitable[None]],
        require_store: Callable[[], Awaitable[None]],
        deleter: BulkDeleter,
    ) -> None:
        self._deleter = deleter
        self._objects = objects
        self._key_prefix = key_prefix
        self._require_identity = require_identity
        self._require_store = require_store

    async def put(self, cluster_id: str, name: MirrorObject, rounds: bytes) -> None:
        """Writes an object unless it exists."""
        await self._require_identity()
        data = rounds + crc32c(rounds).to_bytes(_CRC_BYTES)
        await self._objects.create(self._key(cluster_id, name), data)

    async def get(self, cluster_id: str, name: MirrorObject) -> bytes:
        """An object's rounds; raises `CorruptDataError`."""
        data = await self._objects.get(key := self._key(cluster_id, name))
        rounds = data[:-_CRC_BYTES]
        if data[-_CRC_BYTES:] != crc32c(rounds).to_bytes(_CRC_BYTES):
            raise CorruptDataError(f"{key} fails its checksum; restore the object")
        return rounds

    async def objects(self, cluster_id: str) -> AsyncIterator[MirrorObject]:
        """Lists a cluster's objects. In a wrong store that would be an empty journal."""
        await self._require_store()
        folder = self._folder(cluster_id)
        async for each in self._objects.list_objects(folder):
            if name := _NAME.fullmatch(each.key, len(folder)):
                yield MirrorObject(*map(int, name.groups()))

    async def cluster_ids(self) -> list[str]:
        """The clusters that have a mirror."""
        return await mirrored_clusters(self._objects, self._key_prefix)

    async def delete(
        self, cluster_id: str, names: Sequence[MirrorObject]
    ) -> dict[MirrorObject, AquiferError]:
        """Deletes objects, and returns why each of the remaining ones was not deleted."""
        await self._require_identity()
        by_key = {self._key(cluster_id, each): each for each in names}
        failed = await self._deleter.delete(list(by_key))
        return {by_key[key]: error for key, error in failed.items()}

    def _folder(self, cluster_id: str) -> str:
        if not _CLUSTER_ID.fullmatch(cluster_id):
            raise InvalidRequestError(f"invalid cluster id {cluster_id[:200]!r}")
        return f"{self._key_prefix}{_FOLDER}{cluster_id}/"

    def _key(self, cluster_id: str, name: MirrorObject) -> str:
        text = f"{name.wal_epoch}/{name.shard}-{name.term}-{name.last_sequence}"
        if not _NAME.fullmatch(text):
            raise InvalidRequestError(f"invalid name of a mirror object: {text}")
        return self._folder(cluster_id) + text
