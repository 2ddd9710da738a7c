"""Decides when a conversion enters its next phase.

An *attempt* passes through four phases. WAITING ends after the retry delay. TIERING ends when every
leader has reported that it has tiered what it had when the phase began. DRAINING admits no new
transactions, and ends when no unfinished one includes the topic. SEALED admits no records, and ends
when every leader has reported that its whole log is tiered. The topic then becomes coordinated. A
phase is completed only while a coordinator runs and the brokers support conversion, and nothing
changes during a recovery or while the conversion awaits confirmation.

Most of the log is tiered while producers still write, so that they wait only for the rest. DRAINING
and SEALED hold producers up, and therefore have a time limit. An attempt that exceeds it returns to
WAITING, and the next gets twice as long, up to 30 seconds. A TIERING phase that ends after the
limit begins again, and also counts as a failed attempt. The cost is that producers can be held up
by several attempts before one succeeds. docs/internals/conversion.md has the rules.

The parameter `now` is the conversion's present status.
"""

from dataclasses import replace
from typing import Final

from aquifer_core.config.conversion import Conversion, Phase

from aquifer_metadata.domain.conversion.admission import broker_problem
from aquifer_metadata.domain.conversion.ports import ConversionStatus

_FIRST_LIMIT_MS: Final = 5_000
# Below the minute after which Java's transactional calls time out.
_MAX_LIMIT_MS: Final = 30_000
_MAX_REST_MS: Final = 600_000
# Gives transaction coordinators time to learn of the phase. One that learns later costs an attempt.
_MIN_DRAIN_MS: Final = 200


def limit_ms(conversion: Conversion) -> int:
    """How long a phase of the present attempt may take."""
    return _doubled(conversion, _MAX_LIMIT_MS)


def retry_delay_ms(conversion: Conversion) -> int:
    """The time between an attempt that was given up and the next."""
    return _doubled(conversion, _MAX_REST_MS)


def next_phase(now: ConversionStatus) -> Conversion | None:
    """Returns the conversion's next state, which may be the present one; None if the topic is to become coordinated."""
    conversion, phase = now.conversion, now.conversion.phase
    if now.is_recovering or now.awaits_confirmation:
        return conversion
    is_late = now.elapsed_ms > limit_ms(conversion)
    # The phases that refuse transactions, DRAINING and SEALED, are those that hold producers up.
    if is_late and conversion.refuses_transactions:
        return _after_failed_attempt(now, Phase.WAITING)
    is_cluster_ready = now.has_coordinator and not broker_problem(now.topic, now.brokers)
    if not is_cluster_ready or not _is_phase_done(now):
        return conversion
    if phase is Phase.SEALED:
        return None
    if phase is Phase.TIERING and is_late:
        # The records that arrived during this slow phase would take about as long to tier, and
        # would keep the topic sealed beyond the time limit. So TIERING begins again.
        return _after_failed_attempt(now, Phase.TIERING)
    phases = list(Phase)  # The enum lists the phases in the order of an attempt.
    return replace(conversion, phase=phases[phases.index(phase) + 1], since_ms=now.now_ms)


def _is_phase_done(now: ConversionStatus) -> bool:
    """Returns whether the condition that ends the present phase holds."""
    if now.conversion.phase is Phase.WAITING:
        return now.elapsed_ms >= retry_delay_ms(now.conversion)
    if now.conversion.phase is Phase.DRAINING:
        return not now.transactions and now.elapsed_ms >= _MIN_DRAIN_MS
    # TIERING and SEALED end when every leader has reported that it waits for nothing.
    reports = map(now.report_of, now.topic.partitions)
    return all(report is not None and not report.waits_for for report in reports)


def _after_failed_attempt(now: ConversionStatus, phase: Phase) -> Conversion:
    """Returns the state that counts the present attempt as failed, and continues in `phase`."""
    before = now.conversion
    return Conversion(
        phase=phase, failures=before.failures + 1, failed_in=before.phase, since_ms=now.now_ms
    )


def _doubled(conversion: Conversion, max_ms: int) -> int:
    """Returns `_FIRST_LIMIT_MS` doubled for each failed attempt, but at most `max_ms`."""
    return min(_FIRST_LIMIT_MS << min(conversion.failures, 16), max_ms)
