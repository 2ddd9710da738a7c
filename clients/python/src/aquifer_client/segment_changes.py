"""Sends the changes of segment metadata that callers make at the same time in one request."""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.bounds.services import SEGMENT_CHANGES
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.client.bulk_deletion import send_deletions
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.request_context import sampled_trace_id

if TYPE_CHECKING:
    from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
        RemoteLogMetadataServiceAsyncStub,
    )

_CALLS_AT_ONCE: Final = 2
_MAX_SHARED_BYTES: Final = 16 << 10
"""A larger change goes alone, so that a full request stays below gRPC's limit."""


class SegmentChanges:
    """Records changes. One that a shared request has not recorded is repeated with its own RPC, which tells why."""

    def __init__(self, stub: RemoteLogMetadataServiceAsyncStub) -> None:
        self._stub = stub
        self._batcher: RequestBatcher[pb.SegmentChange, bool | None] = RequestBatcher(
            self._send, most_at_once=_CALLS_AT_ONCE, most_together=SEGMENT_CHANGES.most
        )

    async def record(self, change: pb.SegmentChange) -> bool:
        """Returns False only for deletions that must be recorded one by one.

        Raises the errors of the change's own RPC.
        """
        # The history names the trace of the request, so a traced change needs its own.
        if not sampled_trace_id() and change.ByteSize() <= _MAX_SHARED_BYTES:
            is_recorded = await self._batcher.answer(change)
            if is_recorded is not None:
                return is_recorded
        return await self._send_alone(change)

    async def _send(self, changes: Sequence[pb.SegmentChange]) -> Sequence[bool | None]:
        """Returns each change's result, or None if it must be sent again."""
        if len(changes) == 1:
            return [await self._send_alone(changes[0])]
        request = pb.RecordSegmentChangesRequest(changes=changes)
        try:
            response = await call_unary(self._stub.RecordSegmentChanges, request)
        except UnavailableError, DeadlineExceededError:
            raise
        except AquiferError:
            return [None] * len(changes)
        return [is_recorded or None for is_recorded in response.are_recorded]

    async def _send_alone(self, change: pb.SegmentChange) -> bool:
        match change.WhichOneof("change"):
            case "add":
                await call_unary(self._stub.AddRemoteLogSegmentMetadata, change.add)
            case "update":
                await call_unary(self._stub.UpdateRemoteLogSegmentMetadata, change.update)
            case "deletions":
                return await send_deletions(self._stub, change.deletions)
            case _:
                request = change.partition_deletion
                await call_unary(self._stub.PutRemotePartitionDeleteMetadata, request)
        return True
