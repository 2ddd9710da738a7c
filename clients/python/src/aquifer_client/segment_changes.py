"""Sends the changes of segment metadata that callers make at the same time in one request."""

from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.bounds.services import SEGMENT_CHANGES
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.request_context import sampled_trace_id

from aquifer_client.services.metadata import MetadataServiceClient

_CALLS_AT_ONCE: Final = 2
_MAX_SHARED_BYTES: Final = 16 << 10
"""A larger change goes alone, so that a full request stays below gRPC's limit."""


class SegmentChanges:
    """Records changes of segment metadata, with concurrent changes sharing one request.

    A change that the shared request has not recorded is repeated with its own RPC, whose error
    tells why.
    """

    def __init__(self, metadata: MetadataServiceClient) -> None:
        self._metadata = metadata
        self._batcher: RequestBatcher[pb.SegmentChange, bool | None] = RequestBatcher(
            self._send, most_at_once=_CALLS_AT_ONCE, most_together=SEGMENT_CHANGES.most
        )

    async def record(self, change: pb.SegmentChange) -> bool:
        """Records a change, and returns True. Raises the errors of the change's own RPC.

        Returns False only for a batch of deletions that the caller must record one segment at a
        time.
        """
        # A segment's history names the trace of the request, so a traced change needs its own request.
        if not sampled_trace_id() and change.ByteSize() <= _MAX_SHARED_BYTES:
            is_recorded = await self._batcher.answer(change)
            if is_recorded is not None:
                return is_recorded
        return await self._send_alone(change)

    async def _send(self, changes: Sequence[pb.SegmentChange]) -> Sequence[bool | None]:
        """Sends the changes in one request, and returns the result of each, or None if it must be repeated alone."""
        if len(changes) == 1:
            return [await self._send_alone(changes[0])]
        request = pb.RecordSegmentChangesRequest(changes=changes)
        try:
            response = await self._metadata.record_segment_changes.send(request)
        except UnavailableError, DeadlineExceededError:
            raise
        except AquiferError:
            # The error may concern only one change, so each is repeated alone.
            return [None] * len(changes)
        return [True if is_recorded else None for is_recorded in response.are_recorded]

    async def _send_alone(self, change: pb.SegmentChange) -> bool:
        """Sends a change with its own RPC. Returns False only if the service declines a batch of deletions."""
        match change.WhichOneof("change"):
            case "add":
                await self._metadata.add_remote_log_segment_metadata.send(change.add)
            case "update":
                await self._metadata.update_remote_log_segment_metadata.send(change.update)
            case "deletions":
                response = await self._metadata.record_segment_deletions.send(change.deletions)
                return response.is_recorded
            case _:
                request = change.partition_deletion
                await self._metadata.put_remote_partition_delete_metadata.send(request)
        return True
