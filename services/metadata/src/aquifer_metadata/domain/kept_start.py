"""The kept start of a tiered log: the offset below which its records are erased.

A *rise* of the log start deletes records, but they stay recoverable for a grace period. The kept
start follows the log start when that period has ended. Until then the rise is recorded in a *step*,
which is *due* once its grace period has ended. Grace time that deleted records still have is *owed*
to them.
"""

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
        start_offset: The log start before the rises; None if it is unknown.
        end_offset: The log start after the rises.
        first_ms: The time of the first rise.
        last_ms: The time of the last rise.
        until_ms: When the grace period of the deleted records ends. The kept start then follows,
            once it has passed the earlier steps.
    """

    start_offset: int | None
    end_offset: int
    first_ms: int
    last_ms: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class KeptStart:
    """A log's kept start, with the grace periods of the deleted records above it.

    Only `after_rise` takes the configured grace period, so a changed setting does not affect
    earlier deletions.

    Attributes:
        offset: The kept start. The records below it have had their grace period.
        steps: The rises of the log start that the kept start has yet to follow, oldest first.
    """

    offset: int = 0
    steps: Sequence[Step] = ()

    @property
    def known_log_start(self) -> int:
        """The log start after the last rise that is recorded."""
        return self.steps[-1].end_offset if self.steps else self.offset

    def owed_offset(self, now_ms: int) -> int | None:
        """Returns the offset from which every deleted record is still in its grace period.

        Returns None if there are no steps, or if the answer is a step's unknown start offset.
        """
        if not self.steps:
            return None
        first = self.steps[0]
        # A step can hold several rises, and its `until_ms` counts from the last one. The segments
        # of its first rise leave the trash earlier, by the time between the two rises. From then
        # on, only the records after the step are sure to be in their grace period.
        is_first_rise_in_grace = now_ms < first.until_ms - (first.last_ms - first.first_ms)
        return first.start_offset if is_first_rise_in_grace else first.end_offset

    def owed_ms(self, now_ms: int, first_offset: int, last_offset: int) -> int:
        """Returns the longest grace time that is left to a deleted record between two offsets.

        Both offsets are inclusive. The result is 0 if no such record is in its grace period.
        """
        # Each step covers the offsets from the end of the previous step to its own end. The steps
        # that overlap the two offsets count. `max` keeps a clock that is behind the time of the
        # rise from lengthening the result.
        step_starts = (self.offset, *(step.end_offset for step in self.steps))
        left_ms = (
            step.until_ms - max(now_ms, step.first_ms)
            for start, step in zip(step_starts, self.steps, strict=False)
            if start <= last_offset and first_offset < step.end_offset
        )
        return max([0, *left_ms])

    def final_ranges(self, now_ms: int) -> list[range]:
        """Returns the offset ranges above the kept start whose grace period has ended.

        The kept start cannot pass these ranges yet, because an earlier step has a longer grace
        period.
        """
        return [
            range(before.end_offset, step.end_offset)
            for before, step in pairwise(self.steps)
            if step.until_ms <= now_ms
        ]

    def at(self, now_ms: int) -> Self:
        """Returns the state at `now_ms`, with the kept start moved past the leading due steps."""
        due = list(takewhile(lambda step: step.until_ms <= now_ms, self.steps))
        return self.raised_to(due[-1].end_offset) if due else self

    def raised_to(self, offset: int) -> Self:
        """Returns the state with the kept start raised to `offset`, which ends the grace period below it.

        Steps that end at or below `offset` are dropped, and a step that spans it is cut.
        """
        if offset <= self.offset:
            return self
        steps = [step for step in self.steps if step.end_offset > offset]
        if steps and offset > (steps[0].start_offset or 0):
            steps[0] = steps[0]._replace(start_offset=offset)
        return replace(self, offset=offset, steps=steps)

    def after_rise(self, before: int | None, after: int, now_ms: int, grace_ms: int) -> Self:
        """Returns the state after the log start has risen from `before` (None if unknown) to `after`.

        To bound the number of steps, the rise joins the last step if that step has the same grace
        period and began recently. For example, with a grace period of 24 hours, the rises of one
        hour share a step. Otherwise the rise becomes a new step.
        """
        if after <= self.known_log_start:
            return self
        if before is not None:
            before = max(before, self.known_log_start)
        step, steps = Step(before, after, now_ms, now_ms, now_ms + grace_ms), list(self.steps)
        # A step's grace period is `until_ms - last_ms`. The rises of one step may be at most
        # `max_span_ms` apart, which is a fixed fraction of the longest grace period of any step.
        max_span_ms = (
            max(each.until_ms - each.last_ms for each in (*steps, step)) // _STEPS_PER_GRACE
        )
        if (
            steps
            and (last := steps[-1]).until_ms - last.last_ms == grace_ms
            and now_ms - last.first_ms <= max_span_ms
        ):
            # Replace the last step with one that includes this rise. Its time never moves back.
            rise_ms = max(now_ms, steps.pop().last_ms)
            step = last._replace(end_offset=after, last_ms=rise_ms, until_ms=rise_ms + grace_ms)
        return replace(self, steps=[*steps, step])

    def after_fall(self, log_start_offset: int) -> Self:
        """Returns the state for a log start that is lower than was recorded.

        The records from `log_start_offset` on are live, so the kept start and the steps are cut
        back to that offset.
        """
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
        """Returns the state with a kept start that is not above `log_start_offset`.

        If the kept start is higher, it is lowered to `log_start_offset`. The offsets in between
        become a first step, with `since_ms` as the time of its rise. That step is already due, but
        unlike a raised kept start it can still be taken back.
        """
        if self.offset <= log_start_offset:
            return self
        due = Step(log_start_offset, self.offset, since_ms, since_ms, 0)
        return replace(self, offset=log_start_offset, steps=[due, *self.steps])

    def completed_by(self, copy: Self) -> Self:
        """Returns this state merged with `copy`, the state that an earlier database has recorded.

        The copy's steps come first, followed by this state's later ones. Records that either state
        has erased stay erased.
        """
        later = [step for step in self.steps if step.end_offset > copy.known_log_start]
        return replace(copy, steps=[*copy.steps, *later]).raised_to(self.offset)
