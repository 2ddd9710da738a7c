"""Batches and bounds the calls that Kafka clients make a broker send to the metadata service.

Calls that a lease depends on do not pass through here, so they never wait behind those.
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
    """The queues of one broker. Each serves in order of arrival, and a deadline counts from when its call starts.

    Attributes:
        singles: For reads, and for the writes that are not batched.
        changes: For rare changes, which may wait for the bucket.
        level: The cluster level, which the owner takes from the service's responses.
        waits: The time from a batched write's arrival to its result.
    """

    def __init__(self, channel: Channel) -> None:
        self.singles: Final = CallLimit(_MAX_SINGLE_CALLS, max_wait_s=MAX_WAIT_S)
        self.changes: Final = CallLimit(_MAX_CHANGES, max_wait_s=_MAX_CHANGE_WAIT_S)
        self.level = 0
        metadata = MetadataServiceClient(channel, deadline_s=DEADLINE_S)
        self._quick = CallBatches(partial(_send, metadata, may_wait=False))
        self._patient = CallBatches(partial(_send, metadata, may_wait=True), slow_s=inf)
        self.waits: Final = self._quick.waits

    async def write(
        self,
        kind: str,
        request: Any,
        call: Unary[..., Any, Any],
        *,
        deadline_s: float = DEADLINE_S,
    ) -> Any:
        """Makes a write together with others, or through its own `call` if it is large or the service may be too old.

        Args:
            kind: The request's field in `Write`.

        Returns:
            The response of `call`, or None if that is empty.
        """
        if request.ByteSize() <= _MAX_WRITE_BYTES and ClusterLevel.known(self.level).batches_writes:
            write = pb.Write(**{kind: request})
            result = await self._quick.submit(write)
            if result.must_wait:
                result = await self._patient.submit(write)
            if result.error:
                raise from_status(status_pb2.Status.FromString(result.error))
            if not result.is_too_large:
                return getattr(result, kind, None)
        return await call.within(deadline_s).send(request)


async def _send(
    metadata: MetadataServiceClient, writes: Sequence[pb.Write], *, may_wait: bool
) -> Sequence[pb.WriteResult]:
    return (await metadata.write_batch(writes=writes, may_wait=may_wait)).results
