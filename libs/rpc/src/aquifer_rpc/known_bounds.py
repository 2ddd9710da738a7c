"""Converts the known bounds of logs, and declares log starts."""

from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import audit_service_pb2 as pb
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.bounds import Basis, Declaration, Divergence, KnownBounds, Loss, Move
from aquifer_core.ids import TopicIdPartition
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_unary

BOUNDS_PER_MESSAGE: Final = 1_000


def bounds_to_pb(topic_id: str, partition: int, version: int, known: KnownBounds) -> pb.KnownBounds:
    """Converts the known bounds of one partition to their message."""
    return pb.KnownBounds(
        topic_id=topic_id,
        partition=partition,
        version=version,
        start_offset=known.start_offset,
        end_offset=known.end_offset,
        leader_epoch=known.leader_epoch,
        basis=known.basis,
        losses=[pb.BoundLoss(**loss._asdict()) for loss in known.losses],
        divergence=pb.Divergence(**known.divergence._asdict()) if known.divergence else None,
    )


def bounds_from_pb(message: pb.KnownBounds) -> KnownBounds:
    """Converts a message to known bounds, and raises `InvalidRequestError` for an unknown basis or move."""
    try:
        losses = tuple(
            Loss(
                Move(loss.move),
                loss.start_offset,
                loss.end_offset,
                loss.leader_epoch,
                loss.log_start_offset,
            )
            for loss in message.losses
        )
        basis = Basis(message.basis)
    except ValueError as error:
        raise InvalidRequestError(f"the bounds of a log are invalid: {error}") from error
    known = KnownBounds(
        message.start_offset, message.end_offset, message.leader_epoch, basis, losses
    )
    divergence = Divergence(message.divergence.leader_epoch, message.divergence.end_offset)
    return known._replace(divergence=divergence) if message.HasField("divergence") else known


class SharedDeclarations:
    """Declares the log starts of concurrent callers in one request."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._batcher: RequestBatcher[tuple[TopicIdPartition, int], None] = RequestBatcher(
            self._send, most_together=BOUNDS_PER_MESSAGE
        )

    async def declare(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
        """Returns once the log starts are recorded; see `declare_log_starts`."""
        for start in starts:
            await self._batcher.answer(start)

    async def _send(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> list[None]:
        # Of several starts of a partition, the highest stays.
        highest = dict(sorted(starts))
        await declare_log_starts(self._channel, [Declaration(*start) for start in highest.items()])
        return [None] * len(starts)


async def declare_log_starts(channel: Channel, starts: Sequence[Declaration]) -> None:
    """Announces log starts before records are deleted, so that the audit does not report a loss."""
    request = pb.DeclareLogStartsRequest(
        starts=[
            pb.LogStart(
                topic_id=str(where.topic_id),
                partition=where.partition,
                offset=offset,
                is_untiered=is_untiered,
            )
            for where, offset, is_untiered in starts
        ]
    )
    await call_unary(AuditServiceStub(channel).DeclareLogStarts, request)
