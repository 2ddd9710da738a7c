"""Metrics of the WAL File Manager."""

import weakref
from typing import Final

from aquifer_core.cluster_metadata.wal import WalSummary
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_manager.domain.wal_epochs import EpochCollector
from aquifer_manager.domain.wal_file_manager import WalFileManager

_METER: Final = metrics.get_meter("aquifer_manager")
_MANAGERS: Final[weakref.WeakKeyDictionary[WalFileManager, EpochCollector]] = (
    weakref.WeakKeyDictionary()
)


def observe_wal(manager: WalFileManager, epochs: EpochCollector) -> None:
    """Reports the totals of both kinds of diskless topics for as long as the manager exists."""
    _MANAGERS[manager] = epochs


def wal_values(
    manager: WalFileManager, summary: WalSummary, epochs: EpochCollector
) -> dict[str, float]:
    """Returns the current value of each WAL metric, by its name.

    `manager` and its `summary` count the files of leader-based topics, and `epochs` those of
    coordinated topics.
    """
    return {
        semconv.WAL_FILES.name: summary.files + epochs.files,
        semconv.WAL_BYTES.name: summary.size_bytes + epochs.size_bytes,
        semconv.WAL_OLDEST_AGE.name: max(summary.oldest_age_ms, epochs.oldest_age_ms) / 1000,
        semconv.WAL_DELETED_FILES.name: manager.deleted_files + epochs.deleted_files,
        semconv.WAL_UNDELETABLE_FILES.name: sum(
            deletions.undeletable
            for deletions in (manager.deletions, epochs.deletions, epochs.mirror_deletions)
        ),
        semconv.WAL_UNREADABLE_FILES.name: manager.unreadable_files,
    }


def _report(metric: semconv.Metric) -> None:
    """Registers a WAL metric, which has a value for each observed manager that has a summary."""

    def callback(_options: CallbackOptions) -> list[Observation]:
        return [
            Observation(wal_values(manager, manager.summary, epochs)[metric.name])
            for manager, epochs in list(_MANAGERS.items())
            if manager.summary
        ]

    if metric.kind is semconv.InstrumentKind.COUNTER:
        _METER.create_observable_counter(**metric.arguments, callbacks=[callback])
    else:
        _METER.create_observable_gauge(**metric.arguments, callbacks=[callback])


_report(semconv.WAL_FILES)
_report(semconv.WAL_BYTES)
_report(semconv.WAL_OLDEST_AGE)
_report(semconv.WAL_DELETED_FILES)
_report(semconv.WAL_UNDELETABLE_FILES)
_report(semconv.WAL_UNREADABLE_FILES)
