"""Decides whether every offset of a partition is accounted for."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap, offsets_text, without
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.text.escaping import shell_arguments

LOSSES: Final = frozenset({FindingCode.OFFSETS_MISSING, FindingCode.JOURNAL_DAMAGED})
"""The findings of `audit_offsets`."""
MOVED_BOUNDS: Final = frozenset({FindingCode.LOG_START_ROSE, FindingCode.LOG_END_FELL})
"""The findings of the audit of a log's bounds."""

_NAMED_RANGES: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsetEvidence:
    """Where a partition's records are, according to metadata.

    Attributes:
        tiered: The offsets that readers look for in remote segments. Later ones are in the journal or on the leader.
        segments: Leader epoch and offsets of finished segments, or of runs of them.
        lineage: The leader's epochs with their start offsets. Segments count only within it; if it is empty, all do.
        journaled: The offsets that readers look for in chunks of the journal, which keep their WAL files.
        gaps: The losses that are already recorded.
    """

    tiered: range
    segments: Sequence[tuple[int, range]] = ()
    lineage: Sequence[tuple[int, int]] = ()
    journaled: range = range(0)
    chunks: Sequence[range] = ()
    gaps: Sequence[Gap] = ()


class Unaccounted(NamedTuple):
    """The offsets that fail the audit.

    Attributes:
        lost: Nothing holds them, and no operator has accepted that.
        unjournaled: The database lacks their entries, which the mirror may still have.
    """

    lost: Sequence[range]
    unjournaled: Sequence[range]

    def findings(self, where: TopicIdPartition, *, is_hidden: bool = False) -> Iterator[Finding]:
        """Yields a finding for each kind of missing offsets, and nothing if every offset is accounted for."""
        name = f"{where.topic}-{where.partition}" + (" in the trash" if is_hidden else "")
        # The command names a topic in the trash by its id, since another topic may have its name.
        accept = accept_command(where.topic, where.partition, where.topic_id if is_hidden else None)
        if self.lost:
            yield FindingCode.OFFSETS_MISSING.found_in(
                where,
                f"offsets {ranges_text(self.lost)} of {name} are in no segment, journal or in-sync replica",
                f"restore their objects (docs/operate/recovery.md), or give them up with {accept}",
            )
        if self.unjournaled:
            yield FindingCode.JOURNAL_DAMAGED.found_in(
                where,
                f"the database lacks the journal entries of offsets {ranges_text(self.unjournaled)} of {name}",
                "run `aquifer metadata rebuild` on an empty database",
            )


def audit_offsets(evidence: OffsetEvidence) -> Unaccounted:
    """Returns the offsets that should be in a segment or in the journal, but are not.

    Recorded gaps count as lost until an operator accepts them. The audit takes time linear in the
    number of segments, if the segments are in order.
    """
    accepted_gaps = [gap.offsets for gap in evidence.gaps if gap.accepted]
    unaccepted_gaps = [gap.offsets for gap in evidence.gaps if not gap.accepted]
    not_in_segments = without([evidence.tiered], _in_lineage(evidence))
    return Unaccounted(
        lost=without([*not_in_segments, *unaccepted_gaps], accepted_gaps),
        unjournaled=without([evidence.journaled], evidence.chunks),
    )


def accept_command(
    topic: str, partition: int | None, topic_id: KafkaUuid | str | None = None
) -> str:
    """The command that accepts the losses of a partition or a whole topic, between backticks.

    A topic in the trash needs its id, because another one may have its name.
    """
    number = () if partition is None else (partition,)
    options = f"--topic-id={topic_id}" if topic_id else ""
    return f"`aquifer scrub --accept-loss {shell_arguments(topic, *number, options=options)}`"


def _in_lineage(evidence: OffsetEvidence) -> Iterator[range]:
    """Yields the offsets of each segment, cut to its epoch's range in the leader's lineage.

    Readers find a segment by leader epoch and offset, so they cannot reach offsets that an unclean
    election gave up. If there is no lineage, all offsets of all segments are yielded.
    """
    # Each epoch ends where the next begins. An extra entry ends the last epoch at `tiered.stop`.
    borders = pairwise([*evidence.lineage, (-1, evidence.tiered.stop)])
    offsets_by_epoch = {epoch: (start, end) for (epoch, start), (_, end) in borders}
    for epoch, offsets in evidence.segments:
        if not offsets_by_epoch:
            yield offsets
        elif epoch in offsets_by_epoch:
            epoch_start, epoch_end = offsets_by_epoch[epoch]
            yield range(max(offsets.start, epoch_start), min(offsets.stop, epoch_end))


def ranges_text(ranges: Sequence[range]) -> str:
    """Formats the first few ranges for a message, and counts the others."""
    more = len(ranges) - _NAMED_RANGES
    return ", ".join(map(offsets_text, ranges[:_NAMED_RANGES])) + (
        f" and {more} more ranges" if more > 0 else ""
    )
