"""Serves `AwaitedManifestService`, and makes the RPCs of rare changes wait for the bucket.

Such an RPC responds only once the bucket has a cluster manifest with its change, so that a rebuild
would not undo it. Most wait only if their commit is *exposed*: the loss of the database's machine
could undo it. Storage services take *turns* to write the manifests.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, Final

import grpc.aio
from aquifer.metadata.v1 import awaited_manifest_service_pb2 as pb
from aquifer.metadata.v1.awaited_manifest_service_pb2_grpc import AwaitedManifestServiceServicer
from aquifer_rpc.server.guard import CallGuard, GuardedCall

from aquifer_metadata.domain.recovery.awaited import MAX_WAIT_S, AwaitedManifests
from aquifer_metadata.domain.recovery.ports import RecoveryStore

CLAIM_TURN: Final = "/aquifer.metadata.v1.AwaitedManifestService/ClaimManifestTurn"

_REMOVE_OR_PROTECT: Final = frozenset(
    {
        *("DeleteTopics", "ReleaseDeletedTopics", "AcceptGaps"),
        *("AlterConfigs", "UpdateTaskPauses", "AlterAccessControl", "DeleteOffsets", "DeleteLink"),
    }
)
"""RPCs that wait even if a standby has their commit, because a lost region takes the standby too."""
_ADD_TOPICS: Final = frozenset({"CreateTopics", "CreatePartitions"})
_OTHER_CHANGES: Final = frozenset(
    {"AlterClientQuotas", "RemoveBroker", "ResetShareStates", "PutLink"}
)
_RESPONSE_S: Final = 0.5


class AwaitedManifestServicer(AwaitedManifestServiceServicer):
    """Serves `AwaitedManifestService`."""

    def __init__(self, manifests: AwaitedManifests, recovery: RecoveryStore) -> None:
        self._manifests = manifests
        self._recovery = recovery

    async def AwaitManifest(
        self, request: pb.AwaitManifestRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.AwaitManifestResponse:
        await self._manifests.wait(_time_to_wait_s(context))
        return pb.AwaitManifestResponse()

    async def ClaimManifestTurn(
        self, request: pb.ClaimManifestTurnRequest, context: object
    ) -> AsyncIterator[pb.ClaimManifestTurnResponse]:
        """Yields one response if the caller gets the turn to write a manifest, and otherwise none.

        `stored_sequences` has the numbers of the manifests that the caller has seen in the bucket.
        If this database has not exported them, it is marked as outdated and the call fails.
        """
        if request.stored_sequences:
            await self._recovery.require_exports(request.stored_sequences)
        if (cluster_id := await self._manifests.next_turn()) is not None:
            yield pb.ClaimManifestTurnResponse(cluster_id=cluster_id)

    async def EndManifestTurn(
        self, request: pb.EndManifestTurnRequest, context: object
    ) -> pb.EndManifestTurnResponse:
        await self._manifests.end_turn(request.cluster_id, request.sequence)
        return pb.EndManifestTurnResponse()


class AwaitingGuard:
    """A `CallGuard` that withholds the response to a change until no rebuild would undo the change.

    It wraps another guard, `inner`, which handles the call first.
    """

    def __init__(self, inner: CallGuard, manifests: AwaitedManifests) -> None:
        self._inner = inner
        self._manifests = manifests

    async def unary[T](self, call: GuardedCall, handle: Callable[[], Awaitable[T]]) -> T:
        response = await self._inner.unary(call, handle)
        if await self._must_wait(call.name, call.request, response):
            await self._manifests.wait(_time_to_wait_s(call.context))
        return response

    def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        return self._inner.stream(call, responses)

    async def _must_wait(self, name: str, request: Any, response: Any) -> bool:
        """Returns whether the response of the RPC `name` must wait for a manifest."""
        if getattr(request, "validate_only", False):
            return False
        if name == "PutGroupState":
            # Only a deletion waits, and version 0 deletes the group.
            return not request.version and await self._manifests.is_exposed()
        if name == "PromoteLink":
            # The caller polls this RPC. Nothing has changed until topics are sealed (`promoted`),
            # and once they are writable (`done`), a manifest has been stored already.
            return (
                bool(response.promoted) and not response.done and await self._manifests.is_exposed()
            )
        if name in _ADD_TOPICS:
            # A call that has added nothing does not wait, so that applications that create their
            # topics at every start do not fail in an outage of the store.
            has_added = any(not result.error_reason for result in response.results)
            # A request that gives a topic id may bring back an earlier topic, so it always waits.
            may_restore = name == "CreateTopics" and any(new.topic_id for new in request.topics)
            return has_added and (may_restore or await self._manifests.is_exposed())
        # Changes that remove or protect data always wait. The other changes wait only if exposed.
        return name in _REMOVE_OR_PROTECT or (
            name in _OTHER_CHANGES and await self._manifests.is_exposed()
        )


def _time_to_wait_s(context: grpc.aio.ServicerContext[Any, Any]) -> float:
    """Returns how long a call may wait for a manifest.

    The wait ends before the call's deadline, because the wait's error tells the caller more than a
    missed deadline.
    """
    remaining_s = context.time_remaining()
    return MAX_WAIT_S if remaining_s is None else min(MAX_WAIT_S, remaining_s - _RESPONSE_S)
