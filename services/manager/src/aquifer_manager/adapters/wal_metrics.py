"""Metrics of the WAL File Manager."""

import weakref
from collections.abc import Callable
from typing import Final

from aquifer_core.cluster_metadata.wal import WalSummary
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_manager.domain.wal_file_manager import WalFileManager

_METER: Final = metrics.get_meter("aquifer_manager")
_MANAGERS: Final["weakref.WeakSet[WalFileManager]"] = weakref.WeakSet()


def observe_wal(manager: WalFileManager) -> None:
    """Reports a manager's metrics for as long as it exists."""
    _MANAGERS.add(manager)


def _report(metric: semconv.Metric, value: Callable[[WalFileManager, WalSummary], float]) -> None:
    def callback(_options: CallbackOptions) -> list[Observation]:
        return [Observation(value(each, each.summary)) for each in list(_MANAGERS) if each.summary]

    if metric.kind is semconv.InstrumentKind.COUNTER:
        _METER.create_observable_counter(**metric.arguments, callbacks=[callback])
    else:
        _METER.create_observable_gauge(**metric.arguments, callbacks=[callback])


_report(semconv.WAL_FILES, lambda _, summary: summary.files)
_report(semconv.WAL_BYTES, lambda _, summary: summary.size_bytes)
_report(semconv.WAL_OLDEST_AGE, lambda _, summary: summary.oldest_age_ms / 1000)
_report(semconv.WAL_DELETED_FILES, lambda manager, _: manager.deleted_files)
_report(semconv.WAL_UNREADABLE_FILES, lambda manager, _: manager.unreadable_files)
