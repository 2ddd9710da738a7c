"""Keeps the findings of a read replica's broker, for `aquifer status` and for the gauge of findings."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final

import structlog
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry.findings import FindingsGauge

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 5.0
_RECHECK_WAIT_S: Final = 2.0
_MAX_PARTITIONS: Final = 20


class ReadHealth:
    """Tracks the problems that keep this broker from reading its source. The owner enters `loop`.

    The *probe* periodically tries to read the source. A finding of the probe is *suspected* after
    one run, and *confirmed* once two runs in a row have it, because a restart or a deletion at the
    source can fail one run. Only confirmed findings are reported.
    """

    def __init__(
        self,
        probe: Callable[[], Awaitable[Sequence[Finding]]],
        losses: Callable[[], Iterable[Finding]],
        outage: Callable[[], Awaitable[Finding | None]] | None = None,
    ) -> None:
        """Takes the three sources of findings.

        Args:
            probe: Runs the probe once.
            losses: Returns findings for the topics that this replica does not serve, and for the
                lost segments that it has come across.
            outage: A quick check for an outage of the source. Its finding needs no confirmation.
        """
        self._outage = outage
        self._probe = probe
        self._losses = losses
        self._suspected: set[tuple[str, str]] = set()  # The code and subject of each finding.
        self._confirmed: list[Finding] = []
        self._checked = asyncio.Event()
        self._gauge = FindingsGauge()
        self.loop = SupervisedLoop("source probe", self.check, interval_s=_INTERVAL_S)

    async def check(self) -> None:
        """Runs the probe once, logs newly confirmed findings, and updates the gauge."""
        found = await self._probe()
        confirmed = [finding for finding in found if _key(finding) in self._suspected]
        already_confirmed = set(map(_key, self._confirmed))
        for finding in confirmed:
            if _key(finding) not in already_confirmed:
                logger.warning("source_not_readable", finding=finding.text)
        self._suspected, self._confirmed = set(map(_key, found)), confirmed
        self._gauge.record(self.current())
        # This wakes the callers of `findings` that are waiting now, but no later ones.
        self._checked.set()
        self._checked.clear()

    async def findings(self) -> list[Finding]:
        """Returns the findings for `aquifer status`, with an outage first if there is one.

        If there are confirmed findings and no outage, the probe is run again and gets up to 2 s to
        notice a repair. Findings beyond `_MAX_PARTITIONS` are replaced by one that counts them.
        """
        outage = await self._outage() if self._outage else None
        if self._confirmed and outage is None:
            self.loop.wake()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._checked.wait(), _RECHECK_WAIT_S)
        found = self.current()
        if outage is not None:
            found = [outage, *(finding for finding in found if _key(finding) != _key(outage))]
        more = len(found) - _MAX_PARTITIONS
        if more > 0:
            cause = f"{more} more partitions have offsets that cannot be read"
            remedy = "run `aquifer status` at the source"
            found[_MAX_PARTITIONS:] = [
                FindingCode.OFFSETS_UNREADABLE.found("partitions", cause, remedy)
            ]
        return found

    def current(self) -> list[Finding]:
        """Returns all known findings without duplicates, those of an unavailable source first."""
        found: dict[tuple[str, str], Finding] = {}
        outages = (
            finding for finding in self._confirmed if finding.code == FindingCode.SOURCE_UNAVAILABLE
        )
        for finding in chain(outages, self._losses(), self._confirmed):
            found.setdefault(_key(finding), finding)
        return list(found.values())


def _key(finding: Finding) -> tuple[str, str]:
    return finding.code, finding.subject
