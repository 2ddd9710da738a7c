"""The second start of a tiered log, which follows the log start a grace period later."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final, NamedTuple, Self

_STEPS_PER_GRACE: Final = 24
"""Rises that are closer together share a step, which bounds a partition's state and extends their grace period by this share."""


class Step(NamedTuple):
    """One or more rises of the log start.

    Attributes:
        start_offset: The log start before them; None if it is unknown.
        end_offset: The log start after them.
        until_ms: When the kept start follows.
    """

    start_offset: int | None
    end_offset: int
    first_ms: int
    last_ms: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class KeptStart:
    """A kept start. It moves only on proof, so a log without a history keeps all that it has.

    Attributes:
        offset: The records below it have had their grace period.
        steps: The rises that it has yet to follow, oldest first.
    """

    offset: int = 0
    steps: Sequence[Step] = ()

    @property
    def known_log_start(self) -> int:
        """The log start after the last rise that is recorded."""
        return self.steps[-1].end_offset if self.steps else self.offset

    def owed_offset(self, now_ms: int) -> int | None:
        """Returns the offset from which every deleted record is still in its grace period; None if that is unknown."""
        if not self.steps:
            return None
        first = self.steps[0]
        # The first segments of a step leave the store's trash by their own time.
        is_whole = now_ms < first.until_ms - (first.last_ms - first.first_ms)
        return first.start_offset if is_whole else first.end_offset

    def owed_ms(self, now_ms: int, from_offset: int = 0) -> int:
        """Returns for how much longer a deleted record at or above an offset is in its grace period."""
        if not self.steps or from_offset >= self.known_log_start:
            return 0
        return max(0, self.steps[-1].until_ms - now_ms)

    def at(self, now_ms: int) -> Self:
        """Follows the steps that are due."""
        due = list(takewhile(lambda step: step.until_ms <= now_ms, self.steps))
        return self.raised_to(due[-1].end_offset) if due else self

    def raised_to(self, offset: int) -> Self:
        """Ends the grace period of the records below an offset."""
        if offset <= self.offset:
            return self
        steps = [step for step in self.steps if step.end_offset > offset]
        if steps and offset > (steps[0].start_offset or 0):
            steps[0] = steps[0]._replace(start_offset=offset)
        return replace(self, offset=offset, steps=steps)

    def after_rise(self, before: int | None, after: int, now_ms: int, grace_ms: int) -> Self:
        """Records that the log start has risen, from `before` if that is known."""
        if after <= self.known_log_start:
            return self
        if before is not None:
            before = max(before, self.offset)
        step, steps = Step(before, after, now_ms, now_ms, now_ms + grace_ms), list(self.steps)
        if steps and now_ms - steps[-1].first_ms < grace_ms // _STEPS_PER_GRACE:
            last = steps.pop()
            step = step._replace(start_offset=last.start_offset, first_ms=last.first_ms)
        # The kept start cannot pass a step that is not due.
        until_ms = max([step.until_ms, *(earlier.until_ms for earlier in self.steps[-1:])])
        return replace(self, steps=[*steps, step._replace(until_ms=until_ms)])

    def after_fall(self, log_start_offset: int) -> Self:
        """Records that the log start was taken back, because the offsets above it have other records now."""
        steps = list(takewhile(lambda step: step.end_offset <= log_start_offset, self.steps))
        return replace(self, offset=min(self.offset, log_start_offset), steps=steps)
