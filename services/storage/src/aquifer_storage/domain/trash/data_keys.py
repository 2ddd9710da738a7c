"""Lets key rotation cover the trash, whose segments would be lost with a retired key."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from aquifer_core.concurrency.fan_out import in_order

from aquifer_storage.domain.maintenance.key_usage import KeyReference
from aquifer_storage.domain.maintenance.rewrapping import with_active_key
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.transform.data_keys import SegmentTransforms
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry

_AT_ONCE: Final = 16


class TrashKeys:
    """Finds and rewraps the data keys in the trash."""

    def __init__(
        self, objects: ObjectStore, keys: ObjectKeys, transforms: SegmentTransforms
    ) -> None:
        self._objects = objects
        self._entries = TrashEntries(objects, keys)
        self._transforms = transforms

    async def references(self) -> AsyncGenerator[KeyReference]:
        """Yields, for each encrypted segment in the trash, the ring's key that it needs.

        A segment without a readable manifest cannot be restored, so it needs no key.
        """
        read = in_order(self._entries.of_topic(), self._entries.read, _AT_ONCE)
        async with aclosing(read) as results:
            async for key, _, manifest in results:
                if envelope := manifest and manifest.encryption:
                    yield KeyReference(key_id=envelope.key.key_id, kind="trash", object_key=key)

    async def rewrap(self, key_id: str) -> int:
        """Rewraps with the active key each data key in the trash that is wrapped with `key_id`.

        Returns the number of entries that were rewritten. It is idempotent.

        Raises:
            PreconditionError: The key `key_id` or the active key is missing.
        """

        async def rewrap(entry: TrashEntry) -> bool:
            key, data, manifest = await self._entries.read(entry)
            if not (manifest and manifest.encryption and manifest.encryption.key.key_id == key_id):
                return False
            renewed, _ = await with_active_key(data, manifest, self._transforms)
            return bool(await self._objects.replace(key, renewed, found=data))

        async with aclosing(in_order(self._entries.of_topic(), rewrap, _AT_ONCE)) as results:
            return sum([result async for result in results])
