"""Detects a wrong bucket or prefix for storage services that have no metadata endpoint and so
cannot detect it themselves.
"""

from contextlib import suppress

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.errors import (
    CorruptSegmentError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.text.escaping import shell_word
from aquifer_rpc.channel import Channel


class StoreGuard:
    """Checks that the object store has segments that metadata lists, once for each location."""

    def __init__(self, metadata: Channel, storage: Channel) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._storage = StorageServiceClient(storage)
        self._storage_verifies = False
        self._verified_location: str | None = None

    async def require(self) -> None:
        """Raises unless storage uses the right object store, so that segments may be copied and deleted.

        A storage service that verifies its store itself is trusted.

        Raises:
            PreconditionError: It is the wrong store (STORE_MISMATCH).
            UnavailableError: A service is unavailable.
        """
        if self._storage_verifies:
            return
        store = await self._storage.get_capabilities()
        self._storage_verifies = store.verifies_store
        if store.verifies_store or store.location == self._verified_location:
            return
        if not await self._matches_metadata():
            raise PreconditionError(
                f"{store.location or 'the store'} has none of the newest segments in metadata, so "
                "nothing is copied or deleted. Correct the storage service's endpoint, bucket or "
                "key prefix. To use this store as it is, set AQUIFER_STORAGE_METADATA__ENDPOINTS "
                f"and run `aquifer store adopt {shell_word(store.location or 'LOCATION')}`",
                reason=ErrorReason.STORE_MISMATCH,
            )
        self._verified_location = store.location

    async def _matches_metadata(self) -> bool:
        """Returns whether the store has any segment of a sample from metadata, or the sample is empty."""
        sample = await self._metadata.sample_segments()
        for segment in sample.segments:
            request = pb.DescribeSegmentRequest(metadata=segment)
            try:
                with suppress(CorruptSegmentError):  # corrupt, but present
                    await self._storage.describe_segment.send(request)
            except RemoteResourceNotFoundError:
                continue
            return True
        return not sample.segments
