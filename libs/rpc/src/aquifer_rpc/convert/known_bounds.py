"""Converts the known bounds of logs to and from AuditService messages.

A log's *known bounds* are its start and end offsets as the audit last knew them, with any losses.
"""

from typing import Final

from aquifer.metadata.v1 import audit_service_pb2 as pb
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.bounds import Basis, Divergence, KnownBounds, Loss, Move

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
    """Converts a message to known bounds.

    Raises:
        InvalidRequestError: The message's `basis`, or the `move` of a loss, has an unknown value.
    """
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
    if not message.HasField("divergence"):
        return known
    divergence = Divergence(message.divergence.leader_epoch, message.divergence.end_offset)
    return known._replace(divergence=divergence)
