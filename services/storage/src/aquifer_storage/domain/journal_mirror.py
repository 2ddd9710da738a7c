"""The mirror: the batch coordinator's journal in the store.

An object holds rounds, each the entries of one database commit. With a key ring, each object is
encrypted with its own *data key*. The object's *envelope* holds that data key, wrapped (encrypted)
with a key of the ring.
"""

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
from aquifer_storage.domain.transform.data_keys import require_ring
from aquifer_storage.domain.transform.envelope import DATA_KEY_BYTES, WrappedKey

_CLUSTER_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
_NAME: Final = re.compile(r"(\d{1,19})/(\d{1,9})-(\d{1,19})-(\d{1,19})", re.ASCII)
_FOLDER: Final = f"{INTERNAL_FOLDER}journal/"


async def mirrored_clusters(objects: ObjectStore, key_prefix: str) -> list[str]:
    """The clusters that have a mirror under a key prefix."""
    prefix, cluster_ids = key_prefix + _FOLDER, set()
    async for info in objects.list_objects(prefix):
        if cluster_id := _cluster_of(info.key, prefix):
            cluster_ids.add(cluster_id)
    return sorted(cluster_ids)


def _cluster_of(key: str, prefix: str) -> str | None:
    """Returns the cluster id in the key of a mirror object; None for any other key."""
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
        """Creates the reader and writer of the mirrors.

        Args:
            require_identity: Raises unless this process may change the store.
            require_store: Raises unless the store is the one that the metadata service describes.
            scanning: The same store as `objects`, with the limits of background work. It serves the
                operations that read every mirror object.
        """
        self._ring = key_ring
        self._scanning = scanning or objects
        self._deleter = deleter
        self._objects = objects
        self._key_prefix = key_prefix
        self._require_identity = require_identity
        self._require_store = require_store

    async def put(self, cluster_id: str, name: MirrorObject, rounds: bytes) -> None:
        """Writes a mirror object unless it exists, encrypted if there is a key ring."""
        await self._require_identity()
        key, stored = self._key(cluster_id, name), StoredRounds(rounds)
        # Plain rounds with this prefix would be read back as an encrypted object.
        if rounds.startswith(MAGIC):
            raise InvalidRequestError(f"the data for {key} are not rounds of a journal")
        if self._ring is not None:
            data_key = secrets.token_bytes(DATA_KEY_BYTES)
            wrapped = await self._ring.wrap(data_key)
            stored = StoredRounds.sealed(rounds, self._identity(key), data_key, wrapped)
        await self._objects.create(key, stored.encode())

    async def get(self, cluster_id: str, name: MirrorObject) -> bytes:
        """Reads a mirror object and returns its rounds, decrypted if necessary.

        Raises:
            CorruptDataError: The object is damaged, or was encrypted under another name.
            PreconditionError: Its encryption key is missing (ENCRYPTION_KEY_UNAVAILABLE).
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
        """Lists a cluster's objects.

        The store is verified first, because a wrong one would look like an empty journal.
        """
        await self._require_store()
        folder = self._folder(cluster_id)
        async for info in self._objects.list_objects(folder):
            if name := _NAME.fullmatch(info.key, len(folder)):
                yield MirrorObject(*map(int, name.groups()))

    async def cluster_ids(self) -> list[str]:
        """The clusters that have a mirror."""
        return await mirrored_clusters(self._objects, self._key_prefix)

    async def delete(
        self, cluster_id: str, names: Sequence[MirrorObject]
    ) -> dict[MirrorObject, AquiferError]:
        """Deletes objects, and returns why each of the remaining ones was not deleted."""
        await self._require_identity()
        by_key = {self._key(cluster_id, name): name for name in names}
        failed = await self._deleter.delete(list(by_key))
        return {by_key[key]: error for key, error in failed.items()}

    async def key_references(self) -> AsyncGenerator[KeyReference]:
        """Yields, for each encrypted mirror object of any cluster, the ring key that it needs.

        A corrupt object is an error, because an intact copy of that object may need any key.
        """
        async for key, data in self._scan():
            if (wrapped := StoredRounds.decode(key, data).key) is not None:
                yield KeyReference(key_id=wrapped.key_id, kind="journal", object_key=key)

    async def rewrap(self, key_id: str) -> int:
        """Rewraps with the ring's active key every data key that is wrapped with `key_id`.

        Returns the number of objects that were rewritten.

        Raises:
            CorruptDataError: An object is damaged. The other objects are still rewrapped.
        """
        await self._require_identity()
        count, damage = 0, None
        async for object_key, data in self._scan():
            try:
                stored = StoredRounds.decode(object_key, data)
            except CorruptDataError as error:
                damage = error
                continue
            if stored.key is not None and stored.key.key_id == key_id:
                ring = self._ring_for(stored.key)
                data_key = await ring.unwrap(stored.key)
                rewrapped = StoredRounds(stored.body, await ring.wrap(data_key))
                # The write is conditional, so that it does not recreate a deleted object.
                if await self._scanning.replace(object_key, rewrapped.encode(), found=data):
                    count += 1
        if damage is not None:
            raise damage
        return count

    async def _scan(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the key and content of all clusters' mirror objects, except those deleted meanwhile."""
        prefix = self._key_prefix + _FOLDER
        async for info in self._scanning.list_objects(prefix):
            if _cluster_of(info.key, prefix):
                try:
                    data = await self._scanning.get(info.key)
                except RemoteResourceNotFoundError:
                    continue
                yield info.key, data

    def _ring_for(self, wrapped: WrappedKey) -> KeyRing:
        return require_ring(self._ring, wrapped, "the journal's mirror")

    def _identity(self, key: str) -> str:
        """The name that an object's encryption is bound to. It omits the key prefix, so that a store can be moved."""
        return key.removeprefix(self._key_prefix)

    def _folder(self, cluster_id: str) -> str:
        if not _CLUSTER_ID.fullmatch(cluster_id):
            raise InvalidRequestError(f"invalid cluster id {cluster_id[:200]!r}")
        return f"{self._key_prefix}{_FOLDER}{cluster_id}/"

    def _key(self, cluster_id: str, name: MirrorObject) -> str:
        if not _NAME.fullmatch(text := name.text):
            raise InvalidRequestError(f"invalid name of a mirror object: {text}")
        return self._folder(cluster_id) + text
