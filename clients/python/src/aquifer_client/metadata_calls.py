"""Batches and limits the calls that a broker sends to the metadata service on behalf of Kafka clients.

Calls that a lease depends on do not pass through here, so they never wait behind the clients'
calls.
"""

from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Any, Final

from aquifer.metadata.v1 import write_batch_service_pb2 as pb
from aquifer_core.upgrade.level import ClusterLevel
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.call_batches import MAX_WAIT_S, CallBatches
from aquifer_rpc.client.call_limit import CallLimit
from aquifer_rpc.errors import from_status
from google.rpc import status_pb2  # type: ignore[import-untyped]

from aquifer_client.services.calls import Unary
from aquifer_client.services.metadata import MetadataServiceClient

DEADLINE_S: Final = 5.0
_MAX_CHANGE_WAIT_S: Final = 30.0
_MAX_SINGLE_CALLS: Final = 8
_MAX_CHANGES: Final = 16
_MAX_WRITE_BYTES: Final = 32 << 10


class MetadataCalls:
    """The queues of one broker's calls to the metadata service.

    Each queue serves in order of arrival, and a call's deadline counts from when the call starts.
    Batched writes have two queues, so that those which must wait for the bucket do not hold up the
    others.

    Attributes:
        singles: The limit for reads, and for the writes that are not batched.
        changes: The limit for rare changes, which may wait for the bucket.
        level: The cluster level, which says which features all processes support. The user of this
            object updates it from the service's responses.
        waits: The time from a batched write's arrival to its result.
    """

    def __init__(self, channel: Channel) -> None:
        self.singles: Final = CallLimit(_MAX_SINGLE_CALLS, max_wait_s=MAX_WAIT_S)
        self.changes: Final = CallLimit(_MAX_CHANGES, max_wait_s=_MAX_CHANGE_WAIT_S)
        self.level = 0
        metadata = MetadataServiceClient(channel, deadline_s=DEADLINE_S)
        # Every batched write tries the first queue, and moves to the second if it must wait.
        self._immediate_writes = CallBatches(partial(_send, metadata, may_wait=False))
        self._waiting_writes = CallBatches(partial(_send, metadata, may_wait=True), slow_s=inf)
        self.waits: Final = self._immediate_writes.waits

    async def write(
        self,
        kind: str,
        request: Any,
        call: Unary[..., Any, Any],
        *,
        deadline_s: float = DEADLINE_S,
    ) -> Any:
        """Sends a write in a batch with others, and returns its response.

        The write goes through its own RPC `call` instead if it is large, or if the service may be
        too old for batches. A write whose response is too large for a batch is repeated through
        `call`.

        Args:
            kind: The name of the request's field in the message `Write`.

        Returns:
            The response of `call`, or None if the write was batched and that response is empty.
        """
        if request.ByteSize() <= _MAX_WRITE_BYTES and ClusterLevel.known(self.level).batches_writes:
            write = pb.Write(**{kind: request})
            result = await self._immediate_writes.submit(write)
            if result.must_wait:
                # The write has to wait for the bucket, which only the second queue allows.
                result = await self._waiting_writes.submit(write)
            if result.error:
                raise from_status(status_pb2.Status.FromString(result.error))
            if not result.is_too_large:
                return getattr(result, kind, None)
        return await call.within(deadline_s).send(request)


async def _send(
    metadata: MetadataServiceClient, writes: Sequence[pb.Write], *, may_wait: bool
) -> Sequence[pb.WriteResult]:
    return (await metadata.write_batch(writes=writes, may_wait=may_wait)).results
