"""Object keys of WAL files: `<prefix>wal/v1/<cluster id>/<shard>/<file name>`."""

import re
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.checksum import crc32c

from aquifer_storage.domain.object_key import WAL_FOLDER

_CLUSTER_ID: Final = re.compile(r"[\w-]{1,128}", re.ASCII)
_SHARDS: Final = 16


class WalAddress(NamedTuple):
    """Names a file within a store, which clusters may share."""

    cluster_id: str
    file: WalFileId

    def __str__(self) -> str:
        return f"{self.cluster_id}/{self.file}"


class WalKeys:
    """Maps addresses to keys and back."""

    def __init__(self, key_prefix: str) -> None:
        self.root = f"{key_prefix}{WAL_FOLDER}v1/"

    def of_cluster(self, cluster_id: str) -> str:
        """The prefix of a cluster's files."""
        if not _CLUSTER_ID.fullmatch(cluster_id):
            raise InvalidRequestError(f"invalid cluster id {cluster_id[:200]!r}")
        return f"{self.root}{cluster_id}/"

    def of(self, address: WalAddress) -> str:
        """A file's key. Shards spread the writes of one epoch over the store's key ranges."""
        name = str(address.file)
        return f"{self.of_cluster(address.cluster_id)}{crc32c(name.encode()) % _SHARDS:x}/{name}"

    def parse(self, key: str) -> WalAddress | None:
        """The inverse of `of`; None for any other key."""
        cluster_id, _, rest = key.removeprefix(self.root).partition("/")
        try:
            address = WalAddress(cluster_id, WalFileId.parse(rest.partition("/")[2]))
            return address if self.of(address) == key else None
        except InvalidRequestError:
            return None
