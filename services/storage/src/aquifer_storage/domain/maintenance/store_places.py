"""Distinguishes a store from a copy of it that has the same name.

A bucket's name is unique only at one endpoint or in one account, and the store id in the marker
object travels with a copy. So the store has a record of the *places* where it was found complete. A
place is a digest of an address and of the marker's write time. A copy takes that record along, but
is reached at another address or has a newer marker, and so is at another place.
"""

import hashlib
import json
from dataclasses import asdict, dataclass
from typing import Final

from aquifer_core.errors import RemoteResourceNotFoundError

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

_RECORD: Final = INTERNAL_FOLDER + "places.json"
"""Sorts before the marker, so a copy in key order that has the marker has this too."""
MAX_PLACES: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Places:
    """The record of where the store was found complete.

    Attributes:
        accepted: Digests of where the store was accepted, newest first. Replicas may use several addresses.
        lacking: Sampled keys that were missing then. Their absence does not make a copy incomplete.
    """

    accepted: tuple[str, ...] = ()
    lacking: tuple[str, ...] = ()


class StorePlaces:
    """Reads and writes the record."""

    def __init__(self, objects: ObjectStore, key_prefix: str, address: str) -> None:
        """`address` tells stores of one name apart, as far as the settings can."""
        self._objects = objects
        self._key = key_prefix + _RECORD
        self._address = address

    async def here(self, marker_key: str) -> str:
        """The digest of this address and of the time at which the marker was written."""
        listed = self._objects.list_objects(marker_key)
        times_ms = [info.modified_ms async for info in listed if info.key == marker_key]
        return hashlib.sha256(f"{self._address} {times_ms}".encode()).hexdigest()[:32]

    async def read(self) -> Places:
        """Returns the record of places, which is empty if its object is missing or corrupt."""
        try:
            document = json.loads(await self._objects.get(self._key))
            return Places(
                accepted=tuple(map(str, document["accepted"])),
                lacking=tuple(map(str, document["lacking"])),
            )
        except RemoteResourceNotFoundError, ValueError, KeyError, TypeError, RecursionError:
            return Places()

    async def write(self, places: Places) -> None:
        """Writes the record. Replicas may overwrite each other; a place that is lost that way only
        has to be found complete again.
        """
        document = {"format_version": 1, **asdict(places)}
        await self._objects.put(self._key, json.dumps(document).encode())
