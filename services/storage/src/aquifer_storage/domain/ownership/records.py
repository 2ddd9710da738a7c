"""Owner records: one object per cluster, which says which database owns the cluster and whether it is running."""

import json
import re
from dataclasses import asdict, dataclass
from typing import Final
from uuid import uuid4

from aquifer_core.errors import (
    CorruptSegmentError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)

from aquifer_storage.domain.manifest.json_fields import JsonFields
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

_NAME: Final = re.compile(r"([\w-]{1,128})\.json", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerRecord:
    """The content of an owner record.

    Attributes:
        version: a metadata version of the owning database. Only a restore raises a version by
            `RESTORE_VERSION_GAP`, so this tells the databases of one cluster apart.
        holder: the storage process that last saw the cluster running; empty once it has stopped.
        interval_ms: how often the holder reads the record.
        challenged: a recovery is waiting for the cluster to show that it is running, by clearing
            this.
    """

    version: int
    holder: str = ""
    interval_ms: int = 0
    challenged: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRecord:
    """A record, and its bytes for a conditional write."""

    record: OwnerRecord
    data: bytes


class OwnerRecords:
    """Reads and writes the owner records under a key prefix."""

    def __init__(self, objects: ObjectStore, key_prefix: str) -> None:
        self._objects = objects
        self._prefix = f"{key_prefix}{INTERNAL_FOLDER}owners/"

    async def cluster_ids(self) -> list[str]:
        """The clusters that have a record."""
        return [
            name[1]
            async for info in self._objects.list_objects(self._prefix)
            if (name := _NAME.fullmatch(info.key, len(self._prefix)))
        ]

    async def read(self, cluster_id: str) -> StoredRecord | None:
        """Returns a cluster's owner record, or None if it has none.

        Raises:
            CorruptSegmentError: The record is malformed.
        """
        key = self._key(cluster_id)
        try:
            data = await self._objects.get(key)
        except RemoteResourceNotFoundError:
            return None
        try:
            fields = JsonFields.parse(data, key)
            record = OwnerRecord(
                version=fields.integer("version", minimum=0),
                holder=fields.text("holder"),
                interval_ms=fields.integer("interval_ms", minimum=0),
                challenged=fields.boolean("challenged"),
            )
        except CorruptSegmentError as error:
            raise CorruptSegmentError(
                f"{error.message}; make sure that only one database of this cluster runs, and delete that object"
            ) from error
        return StoredRecord(record=record, data=data)

    async def write(self, cluster_id: str, record: OwnerRecord, found: StoredRecord | None) -> bool:
        """Writes a record if the stored one is still `found`, and returns whether it did.

        If `found` is None, no record may exist yet.
        """
        key = self._key(cluster_id)
        # If a write's response is lost, the adapter counts the write as successful when the object
        # has exactly its bytes. The random id ensures that no other writer sends the same bytes.
        document = {"format_version": 1, **asdict(record), "write_id": uuid4().hex}
        data = json.dumps(document).encode()
        if found is None:
            return bool(await self._objects.create(key, data))
        return bool(await self._objects.replace(key, data, found=found.data))

    def _key(self, cluster_id: str) -> str:
        name = f"{cluster_id}.json"
        if not _NAME.fullmatch(name):
            raise InvalidRequestError(f"invalid cluster id {cluster_id[:200]!r}")
        return self._prefix + name
