"""The second start of a tiered log, which follows the log start a grace period later."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, takewhile
from typing import Final, NamedTuple, Self

_STEPS_PER_GRACE: Final = 24
"""Rises that are closer together share a step, which bounds a partition's state and extends their
grace period by this share.
"""


class Step(NamedTuple):
    """One or more rises of the log start.

    Attributes:
        start_offset: The log start before them; None if it is unknown.
        end_offset: The log start after them.
        until_ms: When the grace period of their records ends. The kept start follows once it has
            passed the earlier steps.
    """

    start_offset: int | None
    end_offset: int
    first_ms: int
    last_ms: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class KeptStart:
    """The recorded fate of a log's deleted records. No method takes a setting, except for the deletion that it records.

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

    def owed_ms(self, now_ms: int, first_offset: int, last_offset: int) -> int:
        """Returns for how much longer any deleted record between two offsets is in its grace period."""
        starts = (self.offset, *(step.end_offset for step in self.steps))
        left_ms = (
            step.until_ms - max(now_ms, step.first_ms)
            for start, step in zip(starts, self.steps, strict=False)
            if start <= last_offset and first_offset < step.end_offset
        )
        return max([0, *left_ms])

    def final_ranges(self, now_ms: int) -> list[range]:
        """Returns the offsets whose grace period has ended, but which the kept start cannot pass
        because earlier ones are kept longer.
        """
        return [
            range(before.end_offset, step.end_offset)
            for before, step in pairwise(self.steps)
            if step.until_ms <= now_ms
        ]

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
            before = max(before, self.known_log_start)
        step, steps = Step(before, after, now_ms, now_ms, now_ms + grace_ms), list(self.steps)
        shared_ms = max(each.until_ms - each.last_ms for each in (*steps, step)) // _STEPS_PER_GRACE
        if (
            steps
            and (last := steps[-1]).until_ms - last.last_ms == grace_ms
            and now_ms - last.first_ms <= shared_ms
        ):
            now_ms = max(now_ms, steps.pop().last_ms)
            step = last._replace(end_offset=after, last_ms=now_ms, until_ms=now_ms + grace_ms)
        return replace(self, steps=[*steps, step])

    def after_fall(self, log_start_offset: int) -> Self:
        """Records that the log start is lower than was recorded, so the offsets above it have live records."""
        steps, start = [], self.offset
        for step in self.steps:
            if start < log_start_offset:
                steps.append(step._replace(end_offset=min(step.end_offset, log_start_offset)))
            start = step.end_offset
        return replace(self, offset=min(self.offset, log_start_offset), steps=steps)

    def before_rise_to(self, offset: int) -> Self:
        """Leaves out the step with which the log start has reached an offset, and all later ones."""
        return replace(self, steps=[step for step in self.steps if step.end_offset < offset])

    def within(self, log_start_offset: int, since_ms: int) -> Self:
        """Turns the part of the kept start above a log start into a step that is due, and can still be taken back."""
        if self.offset <= log_start_offset:
            return self
        due = Step(log_start_offset, self.offset, since_ms, since_ms, 0)
        return replace(self, offset=log_start_offset, steps=[due, *self.steps])

    def completed_by(self, copy: Self) -> Self:
        """Takes the fates that an earlier database has recorded. What either has erased stays erased."""
        later = [step for step in self.steps if step.end_offset > copy.known_log_start]
        return replace(copy, steps=[*copy.steps, *later]).raised_to(self.offset)
