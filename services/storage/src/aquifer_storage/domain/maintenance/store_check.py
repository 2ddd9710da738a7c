"""Runs object store compatibility checks and classifies the results."""

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final
from uuid import uuid4

from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock

from aquifer_storage.domain.ports import ObjectStore, Surcharge, Surcharges, TestedStore

FOLDER: Final = ".aquifer-check/"
"""Key prefix of test objects, after the store's prefix."""

_DEADLINE_S: Final = 60.0
_LARGEST_BODY_BYTES: Final = 5 << 20
_RUN_FOLDER: Final = re.compile(r"([0-9]{1,19})-[0-9a-f]{32}/")
_LEFTOVER_MS: Final = 3_600_000


class Outcome(StrEnum):
    """Outcome of a check."""

    OK = "ok"
    DEGRADED = "degraded"
    """The service works without the feature; the message describes the cost."""
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """Result of check `number` (from 1) of `total`.

    An unreachable store skips the remaining checks.

    Attributes:
        keeping: how the checked setting keeps deleted objects; empty if it does not, and None if
            that is unknown or was not checked.
        is_unverified: the check could not read its setting. The outcome is then OK.
    """

    name: str
    outcome: Outcome
    message: str
    duration_ms: int
    number: int
    total: int
    keeping: str | None = None
    is_unverified: bool = False


class CheckFailedError(Exception):
    """The store failed a check; the message describes its behaviour."""


class UnverifiedError(Exception):
    """A check cannot read its setting; the message says what to verify by other means."""


@dataclass(frozen=True, slots=True)
class CheckContext:
    """Context of a check.

    Attributes:
        tested: the diagnostic interface of the store `objects`.
        all_checks: key prefix shared by all runs.
        folder: key prefix of this run.
        largest_body_bytes: the most that a copy sends in one request.
        is_self_hosted: the store is not known to be a provider's, which bills requests.
        surcharges: shared by the checks of a run; empty until one has read them.
    """

    objects: ObjectStore
    tested: TestedStore
    clock: Clock
    all_checks: str
    folder: str
    largest_body_bytes: int = _LARGEST_BODY_BYTES
    is_self_hosted: bool = False
    surcharges: list[Surcharges] = field(default_factory=list)

    @property
    def key_prefix(self) -> str:
        return self.all_checks.removesuffix(FOLDER)

    def key(self, name: str) -> str:
        """A key of this check."""
        return self.folder + name


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """A check of one store feature.

    Attributes:
        name: stable identifier.
        run: returns what was found, or raises `CheckFailedError` or `UnverifiedError`.
        without: the consequence of lacking the feature; None if it is required.
        on_failure: consequence or remedy, added when the check fails.
        deadlines: how many times the usual deadline it may take.
        keeps: the setting that it reads, if that keeps deleted objects.
    """

    name: str
    run: Callable[[CheckContext], Awaitable[str]]
    without: str | None = None
    on_failure: str | None = None
    deadlines: int = 1
    keeps: Surcharge | None = None


class StoreCheck:
    """Runs checks sequentially and deletes what they wrote."""

    def __init__(
        self,
        objects: ObjectStore,
        tested: TestedStore,
        checks: Sequence[Check],
        *,
        clock: Clock,
        key_prefix: str = "",
        deadline_s: float = _DEADLINE_S,
        largest_body_bytes: int = _LARGEST_BODY_BYTES,
        is_self_hosted: bool = False,
    ) -> None:
        self._objects = objects
        self._tested = tested
        self._checks = checks
        self._clock = clock
        self._deadline_s = deadline_s
        self._largest_body_bytes = largest_body_bytes
        self._is_self_hosted = is_self_hosted
        self._prefix = key_prefix + FOLDER

    async def run(self, names: Collection[str] = ()) -> AsyncGenerator[CheckResult]:
        """Runs the named checks, or all if `names` is empty, and yields the result of each.

        A reachability check comes first, and ends the run if it fails. The clean-up comes last. A
        failing store gives a failed result, not an exception. A run is safe alongside any other use
        of the store.
        """
        run_folder = f"{self._prefix}{self._clock.now_ms()}-{uuid4().hex}/"
        checks = [check for check in self._checks if not names or check.name in names]
        total = len(checks) + 2  # With the reachability check and the clean-up.
        context = CheckContext(
            self._objects,
            self._tested,
            self._clock,
            self._prefix,
            run_folder,
            self._largest_body_bytes,
            self._is_self_hosted,
        )
        reachability = await self._check(Check(name="reachable", run=_reachable), context, 1, total)
        yield reachability
        if reachability.outcome is not Outcome.OK:
            return
        has_run_all = False
        try:
            for number, check in enumerate(checks, start=2):
                check_context = replace(context, folder=f"{run_folder}{check.name}/")
                yield await self._check(check, check_context, number, total)
            has_run_all = True
        finally:
            # A caller that stops early gets no more results, but the test objects must still go.
            if not has_run_all:
                await self._check(_CLEAN_UP, context, total, total)
        yield await self._check(_CLEAN_UP, context, total, total)

    async def _check(
        self, check: Check, context: CheckContext, number: int, total: int
    ) -> CheckResult:
        """Runs one check within its deadline, and returns its result, numbered `number` of `total`.

        `check.without` describes the cost of lacking an optional feature, and is None for a
        required feature. An error makes the outcome DEGRADED for an optional feature, and FAILED
        for a required one. A timeout is always FAILED.
        """
        deadline_s = check.deadlines * self._deadline_s
        began_s = self._clock.monotonic_s()
        outcome, is_unverified = Outcome.OK, False
        try:
            async with asyncio.timeout(deadline_s):
                message = await check.run(context)
        except UnverifiedError as error:
            message, is_unverified = f"not verified: {error}", True
        except TimeoutError:
            message = f"timed out after {deadline_s:.0f} s"
            outcome = Outcome.FAILED
        except Exception as error:  # any store failure is reported as a result
            message = _text(error)
            outcome = Outcome.FAILED if check.without is None else Outcome.DEGRADED
        if outcome is Outcome.DEGRADED:
            message = f"{message}; {check.without}"
        elif outcome is Outcome.FAILED and check.on_failure is not None:
            message = f"{message}; {check.on_failure}"
        # If the check reads a bucket setting that keeps deleted objects, such as versioning, the
        # result describes that setting. `context.surcharges` has one item once the settings are read.
        keeping: str | None = None
        if check.keeps and context.surcharges:
            keeping = context.surcharges[0].get(check.keeps, "")
        return CheckResult(
            name=check.name,
            outcome=outcome,
            message=message,
            duration_ms=int((self._clock.monotonic_s() - began_s) * 1000),
            number=number,
            total=total,
            is_unverified=is_unverified,
            keeping=keeping,
        )


def _text(error: Exception) -> str:
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return str(error) if isinstance(error, CheckFailedError | AquiferError) else repr(error)


async def _reachable(context: CheckContext) -> str:
    await context.objects.check()
    return "the store responds and accepts the credentials"


async def _clean_up(context: CheckContext) -> str:
    """Deletes the test objects of this run, and those left by runs that began over an hour ago."""
    oldest_ms = context.clock.now_ms() - _LEFTOVER_MS
    keys = [
        listed.key
        async for listed in context.objects.list_objects(context.all_checks)
        if listed.key.startswith(context.folder)
        or _begun_ms(listed.key.removeprefix(context.all_checks)) < oldest_ms
    ]
    await context.objects.delete(keys)
    return "all test objects were deleted"


def _begun_ms(run: str) -> int:
    """Returns when a run began, from its folder's name. Any other key gets a far future time."""
    match = _RUN_FOLDER.match(run)
    return int(match[1]) if match else 1 << 62


_CLEAN_UP: Final = Check(name="clean-up", run=_clean_up)
