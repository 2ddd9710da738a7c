"""Detects records that a log has lost at its start or end, by comparison with the last audit.

Code that deletes records on purpose first *declares* the new log start. The audit needs no
knowledge of the other code that moves a start or an end: any start above the declared one, and any
end below one that it has seen, is a loss. A loss at the start is a *rise*, and one at the end a
*fall*.

`known` holds the bounds and losses from the last audit, and `seen` the leader's latest report. A
*gap* is a loss that is already recorded elsewhere, and that an operator may have accepted.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap, offsets_text, without
from aquifer_core.health.audit import accept_command
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_core.ids import TopicIdPartition
from aquifer_core.text.escaping import shell_arguments

_KEPT_FALLS: Final = 8


class Basis(StrEnum):
    """Whether every legitimate rise of the start is known.

    Only DECLARED says so. RESTORED bounds come from the cluster manifest, and lack later
    declarations.
    """

    DECLARED = "declared"
    UNKNOWN = "unknown"
    RESTORED = "restored"


class Move(StrEnum):
    """How a bound has moved."""

    START_ROSE = "start_rose"
    START_ROSE_IN_REBUILD = "start_rose_in_rebuild"
    END_FELL = "end_fell"
    END_FELL_BY_ELECTION = "end_fell_by_election"


_FALLS: Final = (Move.END_FELL, Move.END_FELL_BY_ELECTION)


class Loss(NamedTuple):
    """Offsets that a log has lost. A fall also has the leader epoch and the start that were known before it."""

    move: Move
    start_offset: int
    end_offset: int
    leader_epoch: int = -1
    log_start_offset: int = 0


class Divergence(NamedTuple):
    """Where the records of a leader epoch and all earlier ones have ended since the log's last fall."""

    leader_epoch: int
    end_offset: int


class Declaration(NamedTuple):
    """A log start that is about to rise on purpose. If the log `is_untiered`, the deletion is final."""

    where: TopicIdPartition
    offset: int
    is_untiered: bool = False


class KnownBounds(NamedTuple):
    """What the audit last knew of a log.

    The log start may rise up to `start_offset`. `end_offset` is a high watermark that the leader of
    `leader_epoch` reported.
    """

    start_offset: int = 0
    end_offset: int = 0
    leader_epoch: int = -1
    basis: Basis = Basis.UNKNOWN
    losses: tuple[Loss, ...] = ()
    divergence: Divergence | None = None

    def accepted(self) -> KnownBounds:
        """Returns the bounds after an operator has accepted the losses."""
        risen = (loss.end_offset for loss in self.losses if loss.move is Move.START_ROSE)
        return self._replace(start_offset=max([self.start_offset, *risen]), losses=())

    def findings(self, where: TopicIdPartition) -> Iterator[Finding]:
        """Yields a finding for each loss."""
        return (_finding(where, loss) for loss in self.losses)


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenBounds:
    """The bounds that a leader reports, with what the cluster metadata says of its partition.

    Attributes:
        highest_start_offset: The highest log start of all replicas; None while one has not reported to the leader.
        latest_epochs: The last entries of the leader's lineage, as epoch and start offset.
    """

    start_offset: int
    highest_start_offset: int | None
    high_watermark: int
    end_offset: int
    leader_epoch: int
    latest_epochs: Sequence[tuple[int, int]] = ()
    gaps: Sequence[Gap] = ()
    allows_unclean_election: bool = False
    is_expiration_paused: bool = False

    def end_of(self, leader_epoch: int) -> int:
        """Returns the offset at which the records of a leader epoch and all earlier ones end."""
        later = (start for epoch, start in self.latest_epochs if epoch > leader_epoch)
        return min(self.end_offset, next(later, self.end_offset))

    def reaches_back_to(self, leader_epoch: int) -> bool:
        """Whether `latest_epochs` has that epoch or an earlier one. Otherwise `end_of` can be too high."""
        return any(epoch <= leader_epoch for epoch, _ in self.latest_epochs)


def compared(known: KnownBounds, seen: SeenBounds) -> KnownBounds:
    """Updates the known bounds from a leader's report, which must be newer than `known`.

    An unchanged log leaves them equal.
    """
    return _with_start(_with_end(known, seen), seen)


def _with_end(known: KnownBounds, seen: SeenBounds) -> KnownBounds:
    """Returns the known bounds with the end updated, and with a loss if the end fell.

    The leader's lineage shows a fall even after producers have written past the old end. For
    example, the last audit saw the high watermark 100 in leader epoch 5. If epoch 6 starts at
    offset 80, then offsets 80 to 99 are lost.
    """
    # Forget each earlier fall whose records are back, and restore the start from before that fall.
    undone_falls = [loss for loss in known.losses if loss.move in _FALLS and _is_back(loss, seen)]
    losses = [loss for loss in known.losses if loss not in undone_falls]
    start = max([known.start_offset, *(loss.log_start_offset for loss in undone_falls)])
    # The log once had committed records up to `committed_end`, and still has them up to
    # `surviving_end`. The offsets below a declared start were committed too, even if no audit has
    # seen them.
    surviving_end, lost_epoch, divergence = _surviving_end(known, seen)
    committed_end = max(known.end_offset, start) if seen.end_offset < start else known.end_offset
    newly_lost = without([range(surviving_end, committed_end)], (gap.offsets for gap in seen.gaps))
    if newly_lost:
        move = Move.END_FELL_BY_ELECTION if seen.allows_unclean_election else Move.END_FELL
        falls = [loss for loss in losses if loss.move in _FALLS]
        if len(falls) >= _KEPT_FALLS:
            # At the limit, the new fall replaces the most recent one.
            losses.remove(falls[-1])
        losses.append(Loss(move, surviving_end, committed_end, lost_epoch, start))
        if known.leader_epoch < seen.leader_epoch:
            # Remember where the old epoch ends, so that a later audit notices an old disk's return.
            divergence = Divergence(known.leader_epoch, seen.end_of(known.leader_epoch))
        if surviving_end < start:
            # The log fell below its declared start, so new records can take offsets below it.
            start = min(start, seen.start_offset)
    # The known end follows the high watermark upward, but downward only after a fall.
    if surviving_end < committed_end or seen.high_watermark > known.end_offset:
        known = known._replace(end_offset=seen.high_watermark, leader_epoch=seen.leader_epoch)
    return known._replace(start_offset=start, losses=tuple(losses), divergence=divergence)


def _surviving_end(known: KnownBounds, seen: SeenBounds) -> tuple[int, int, Divergence | None]:
    """Finds the offset up to which the log still has the records that the last audit saw.

    Usually that is where the known leader epoch ends in the reported lineage. The exception is a
    disk that returns from before the last fall. For example, epoch 5 fell from offset 100 to 80,
    which `known.divergence` records, and epoch 6 then wrote from 80. If epoch 5 ends at 100 again,
    the old disk has displaced the records of epoch 6, so the surviving records end at 80.

    Returns:
        That offset, the leader epoch of any records lost after it, and the updated divergence. The
        epoch is -1 for displaced records, because no lineage can show when they are back.
    """
    surviving_end, lost_epoch = seen.end_of(known.leader_epoch), known.leader_epoch
    divergence = known.divergence
    if divergence is None:
        return surviving_end, lost_epoch, None
    old_epoch_end = seen.end_of(divergence.leader_epoch)
    is_exact = seen.reaches_back_to(divergence.leader_epoch)
    if is_exact and divergence.end_offset < min(old_epoch_end, known.end_offset):
        surviving_end, lost_epoch = divergence.end_offset, -1
    return surviving_end, lost_epoch, divergence._replace(end_offset=old_epoch_end)


def _is_back(fall: Loss, seen: SeenBounds) -> bool:
    """Whether the log again has a fall's last lost offset, from the leader epoch that wrote it."""
    has_leader = seen.reaches_back_to(fall.leader_epoch)
    return has_leader and seen.start_offset < fall.end_offset <= seen.end_of(fall.leader_epoch)


def _with_start(known: KnownBounds, seen: SeenBounds) -> KnownBounds:
    """Returns the known bounds with the start updated, and with a loss if it rose undeclared.

    Normally the audit knows every declaration, so any further rise is a loss. The known start then
    stays below the lost offsets, and each audit finds the loss again until an operator accepts it.

    Declarations can be missing, for example after a rebuild. The audit then waits until all
    replicas have reported, and takes their highest log start as the declared start. A rise that it
    finds after a rebuild may be legitimate, and is reported only while expiration is paused.
    """
    dropped_moves = {Move.START_ROSE}  # This loss is computed again below.
    if not seen.is_expiration_paused:
        dropped_moves.add(Move.START_ROSE_IN_REBUILD)
    losses = [loss for loss in known.losses if loss.move not in dropped_moves]
    start, basis = known.start_offset, known.basis
    accepted_gaps = (gap.offsets for gap in seen.gaps if gap.accepted)
    undeclared_rise = without([range(start, seen.start_offset)], accepted_gaps)
    has_unaccepted_rise = any(loss.move is Move.START_ROSE for loss in known.losses)
    if basis is Basis.DECLARED or has_unaccepted_rise:
        if undeclared_rise:
            start = undeclared_rise[0].start
            losses.append(Loss(Move.START_ROSE, start, undeclared_rise[-1].stop))
        else:
            start = max(start, seen.start_offset)
    elif seen.highest_start_offset is not None:
        if undeclared_rise and basis is Basis.RESTORED and seen.is_expiration_paused:
            losses.append(
                Loss(Move.START_ROSE_IN_REBUILD, undeclared_rise[0].start, undeclared_rise[-1].stop)
            )
        # Each replica applies retention by itself, and any of them may lead next.
        start, basis = max(start, seen.highest_start_offset), Basis.DECLARED
    return known._replace(start_offset=start, basis=basis, losses=tuple(losses))


def _finding(where: TopicIdPartition, loss: Loss) -> Finding:
    """Describes a loss, with its remedy. A loss that may be legitimate is only a warning."""
    name = f"{where.topic}-{where.partition}"
    offsets = offsets_text(range(loss.start_offset, loss.end_offset))
    remedy = (
        f"look for their segments in the trash with `aquifer trash list {shell_arguments(where.topic)}`,"
        f" or accept the loss with {accept_command(where.topic, where.partition)}"
    )
    if loss.move in _FALLS:
        code = FindingCode.LOG_END_FELL
        cause = f"the end of {name} fell from {loss.end_offset} to {loss.start_offset}"
        if loss.move is Move.END_FELL_BY_ELECTION:
            cause += ", as an unclean election may cause"
        cause += f": the records at offsets {offsets} are gone, and new ones take their offsets"
    else:
        code = FindingCode.LOG_START_ROSE
        cause = f"offsets {offsets} of {name} are gone: its start rose to {loss.end_offset}"
        if loss.move is Move.START_ROSE:
            cause += " without retention or DeleteRecords"
        else:
            cause += " after the cluster manifest was written, and the rebuild cannot tell why"
            remedy = f"unless retention or DeleteRecords explains it, {remedy}"
    finding = code.found_in(where, cause, remedy)
    is_error = loss.move in (Move.START_ROSE, Move.END_FELL)
    return finding if is_error else replace(finding, severity=Severity.WARNING)
