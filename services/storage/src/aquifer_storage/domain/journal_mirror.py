"""The coordinators' journal in the store: objects whose rounds never change, encrypted if there is a key ring."""

import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.journal.store import MirrorObject

from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.maintenance.key_usage import KeyReference
from aquifer_storage.domain.mirror_format import MAGIC, StoredRounds
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import KeyRing, ObjectStore
from aquifer_storage.domain.transform.envelope import DATA_KEY_BYTES, WrappedKey, key_unavailable

_CLUSTER_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
_NAME: Final = re.compile(r"(\d{1,19})/(\d{1,9})-(\d{1,19})-(\d{1,19})", re.ASCII)
_FOLDER: Final = f"{INTERNAL_FOLDER}journal/"


async def mirrored_clusters(objects: ObjectStore, key_prefix: str) -> list[str]:
    """The clusters that have a mirror under a key prefix."""
    prefix, found = key_prefix + _FOLDER, set()
    async for each in objects.list_objects(prefix):
        if cluster_id := _cluster_of(each.key, prefix):
            found.add(cluster_id)
    return sorted(found)


def _cluster_of(key: str, prefix: str) -> str | None:
    """None if the key is not that of a mirror object."""
    cluster_id, _, name = key.removeprefix(prefix).partition("/")
    return cluster_id if _CLUSTER_ID.fullmatch(cluster_id) and _NAME.fullmatch(name) else None


class JournalMirrors:
    """Reads and writes the mirrors of all clusters under a key prefix."""

    def __init__(
        self,
        objects: ObjectStore,
        key_prefix: str,
        require_identity: Callable[[], Awaitable[None]],
        require_store: Callable[[], Awaitable[None]],
        deleter: BulkDeleter,
        *,
        key_ring: KeyRing | None = None,
        scanning: ObjectStore | None = None,
    ) -> None:
        """`scanning` is the same store with the limits of background work."""
        self._ring = key_ring
        self._scanning = scanning or objects
        self._deleter = deleter
        self._objects = objects
        self._key_prefix = key_prefix
        self._require_identity = require_identity
        self._require_store = require_store

    async def put(self, cluster_id: str, name: MirrorObject, rounds: bytes) -> None:
        """Writes an object unless it exists."""
        await self._require_identity()
        key, stored = self._key(cluster_id, name), StoredRounds(rounds)
        if rounds.startswith(MAGIC):
            raise InvalidRequestError(f"the data for {key} are not rounds of a journal")
        if self._ring is not None:
            data_key = secrets.token_bytes(DATA_KEY_BYTES)
            wrapped = await self._ring.wrap(data_key)
            stored = StoredRounds.sealed(rounds, self._identity(key), data_key, wrapped)
        await self._objects.create(key, stored.encode())

    async def get(self, cluster_id: str, name: MirrorObject) -> bytes:
        """An object's rounds.

        Raises:
            CorruptDataError: It is damaged, or was encrypted under another name.
            PreconditionError: Its key is missing (ENCRYPTION_KEY_UNAVAILABLE).
        """
        key = self._key(cluster_id, name)
        stored = StoredRounds.decode(key, await self._objects.get(key))
        if stored.key is None:
            return stored.body
        data_key = await self._ring_for(stored.key).unwrap(stored.key)
        if (rounds := stored.opened(self._identity(key), data_key)) is None:
            raise CorruptDataError(
                f"{key} was changed, or copied from another name or cluster; restore the object"
            )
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

    async def key_references(self) -> AsyncGenerator[KeyReference, None]:
        """The `KeySource` of all clusters' mirrors. A corrupt object fails it, because an intact copy may need any key."""
        async for key, data in self._scan():
            if (wrapped := StoredRounds.decode(key, data).key) is not None:
                yield KeyReference(key_id=wrapped.key_id, kind="journal", object_key=key)

    async def rewrap(self, key_id: str) -> int:
        """Rewrites the envelopes that name a key with the active key; returns their number.

        Raises:
            CorruptDataError: An object is damaged. The others are rewrapped.
        """
        await self._require_identity()
        count, damage = 0, None
        async for key, data in self._scan():
            try:
                stored = StoredRounds.decode(key, data)
            except CorruptDataError as error:
                damage = error
                continue
            if stored.key is not None and stored.key.key_id == key_id:
                ring = self._ring_for(stored.key)
                new = StoredRounds(stored.body, await ring.wrap(await ring.unwrap(stored.key)))
                # Conditional, so that an object that was deleted meanwhile does not return.
                count += bool(await self._scanning.replace(key, new.encode(), found=data))
        if damage is not None:
            raise damage
        return count

    async def _scan(self) -> AsyncIterator[tuple[str, bytes]]:
        prefix = self._key_prefix + _FOLDER
        async for each in self._scanning.list_objects(prefix):
            if _cluster_of(each.key, prefix):
                try:
                    data = await self._scanning.get(each.key)
                except RemoteResourceNotFoundError:
                    continue
                yield each.key, data

    def _ring_for(self, wrapped: WrappedKey) -> KeyRing:
        if self._ring is None:
            raise key_unavailable(
                wrapped.key_id,
                f"the journal's mirror is encrypted with key {wrapped.key_id!r}, and this service has no key ring",
            )
        return self._ring

    def _identity(self, key: str) -> str:
        """Without the key prefix, so that a store can be moved."""
        return key.removeprefix(self._key_prefix)

    def _folder(self, cluster_id: str) -> str:
        if not _CLUSTER_ID.fullmatch(cluster_id):
            raise InvalidRequestError(f"invalid cluster id {cluster_id[:200]!r}")
        return f"{self._key_prefix}{_FOLDER}{cluster_id}/"

    def _key(self, cluster_id: str, name: MirrorObject) -> str:
        if not _NAME.fullmatch(text := name.text):
            raise InvalidRequestError(f"invalid name of a mirror object: {text}")
        return self._folder(cluster_id) + text
