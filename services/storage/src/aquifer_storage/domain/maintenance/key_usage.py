"""Which stored data needs which key-encryption key."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass

from aquifer_storage.domain.manifest.store import ManifestStore


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyReference:
    """An object that holds a data key wrapped with `key_id`."""

    key_id: str
    kind: str
    object_key: str


type KeySource = Callable[[], AsyncGenerator[KeyReference]]
"""Lists the references of one kind of data. It must raise if it may have missed one."""


async def segment_references(manifests: ManifestStore) -> AsyncGenerator[KeyReference]:
    """Yields, for each encrypted segment in the store, the key that wraps its data key."""
    async with aclosing(manifests.list("")) as listing:
        async for stored in listing:
            if (envelope := stored.manifest.encryption) is not None:
                yield KeyReference(
                    key_id=envelope.key.key_id, kind="segment", object_key=stored.keys.manifest
                )
