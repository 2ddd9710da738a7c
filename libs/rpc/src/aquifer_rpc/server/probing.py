"""Finds out whether one dependency works, without waiting for a probe that hangs."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer_core.concurrency.task_owner import TaskOwner

from aquifer_rpc.dependency_health import Trouble

Probe = Callable[[], Awaitable[None]]
Stall = Callable[[], str | None]
"""Describes the server's own requests that a dependency leaves unanswered, or returns None."""

_MAX_OVERLAPPING: Final = 5
_SPACING_SHARE: Final = 0.4
"""The share of the deadline after which another call starts beside an unanswered one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OverlappingProbe:
    """The probe of a dependency that can be slow or busy, and still work.

    Several calls of the probe may run at once, and a late answer counts. So neither one stalled
    connection nor a long latency counts as an outage.

    Attributes:
        last_answer_s: Returns when the dependency last answered any request, by `time.monotonic`.
            The probe may be queued behind such requests.
    """

    probe: Probe
    last_answer_s: Callable[[], float]

    async def __call__(self) -> None:
        """Runs the probe once."""
        await self.probe()


class Verdict(NamedTuple):
    """The state of a dependency. `trouble` is None if it works."""

    trouble: Trouble | None = None
    error: str = ""


class Prober:
    """Checks one dependency by calling its probe, a function that raises if the dependency is unusable.

    Each call runs in a task of its own, because a probe that blocks in a thread outlasts its
    cancellation. A call may therefore outlive the `check` that started it. An `OverlappingProbe`
    may have several calls running, which start `_spacing_s` apart.
    """

    def __init__(self, probe: Probe, deadline_s: float) -> None:
        self._probe = probe
        self._deadline_s = deadline_s
        self._spacing_s = deadline_s * _SPACING_SHARE
        self._max_calls = _MAX_OVERLAPPING if isinstance(probe, OverlappingProbe) else 1
        self._tasks = TaskOwner()
        # Call -> its start time. A call stays here after it ends, until its result is collected.
        self._started_s: dict[asyncio.Task[Verdict | None], float] = {}
        # The latest start time among the calls that have succeeded.
        self._last_success_started_s = -math.inf
        self._verdict = Verdict()  # The result of the previous `check`.

    async def check(self) -> Verdict:
        """Returns the verdict of the next call that ends, or a SILENT verdict after the deadline.

        If the dependency answers other requests meanwhile, that can also count as a success.
        """
        begun_s, left_s = time.monotonic(), self._deadline_s
        verdict = None
        while verdict is None:
            if left_s <= 0:
                verdict = Verdict(Trouble.SILENT, f"no answer for {self._deadline_s:g} s")
                break
            self._call_if_due()
            wait_s, waiting_from_s = min(left_s, self._spacing_s), time.monotonic()
            await asyncio.wait(self._started_s, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            # A wait longer than `wait_s` means that this process was paused or short of CPU. The
            # dependency is not to blame, so the excess does not count towards the deadline.
            left_s -= min(wait_s, time.monotonic() - waiting_from_s)
            verdict = self._answer() or self._sign_of_work(begun_s)
        self._verdict = verdict
        return verdict

    async def close(self) -> None:
        """Cancels the calls that run, and waits for them."""
        await self._tasks.close()

    def _call_if_due(self) -> None:
        now_s = time.monotonic()
        running = [started_s for task, started_s in self._started_s.items() if not task.done()]
        is_due = all(now_s - started_s >= self._spacing_s for started_s in running)
        if is_due and len(running) < self._max_calls:
            self._started_s[self._tasks.start(self._call())] = now_s

    async def _call(self) -> Verdict | None:
        """Calls the probe and returns its verdict, or None if the call timed out."""
        # An overlapping call may outlast the deadline, until a new call needs its place.
        timeout = asyncio.timeout(max(self._deadline_s, self._max_calls * self._spacing_s))
        try:
            async with timeout:
                await self._probe()
        except Exception as error:
            return None if timeout.expired() else Verdict(Trouble.FAILING, repr(error))
        return Verdict()

    def _answer(self) -> Verdict | None:
        """Removes the calls that have ended, and returns the newest verdict among them, if any.

        A failure is ignored as outdated if a call that began later has already succeeded.
        """
        newest = None
        for task in [task for task in self._started_s if task.done()]:
            started_s = self._started_s.pop(task)
            verdict = None if task.cancelled() else task.result()
            if verdict is None:  # The call was cancelled or timed out.
                continue
            if verdict.trouble is None:
                self._last_success_started_s = max(self._last_success_started_s, started_s)
                newest = verdict
            elif started_s >= self._last_success_started_s:
                newest = verdict
        return newest

    def _sign_of_work(self, since_s: float) -> Verdict | None:
        """Returns a good verdict if the dependency has answered other requests since `since_s`, else None.

        The probe may be queued behind those requests, so their answers count as a success. They do
        not count if the previous check ended with an error (FAILING).
        """
        probe = self._probe
        has_answered = isinstance(probe, OverlappingProbe) and probe.last_answer_s() > since_s
        was_failing = self._verdict.trouble is Trouble.FAILING
        return Verdict() if has_answered and not was_failing else None
