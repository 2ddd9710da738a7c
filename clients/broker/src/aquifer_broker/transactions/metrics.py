"""Metrics of transactions."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from aquifer_core.cluster_metadata.transactions import Transaction, TransactionPhase
from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Observation, get_meter

from aquifer_broker.transactions.hanging import HangingTransactions

_METER: Final = get_meter("aquifer_broker")
_OBSERVED: Final[list[HangingTransactions]] = []
_DECISIONS: Final = {
    phase: _METER.create_counter(**metric.arguments)
    for phase, metric in (
        (TransactionPhase.PREPARE_COMMIT, semconv.TRANSACTIONS_COMMITTED),
        (TransactionPhase.PREPARE_ABORT, semconv.TRANSACTIONS_ABORTED),
    )
}
_METER.create_observable_gauge(
    callbacks=[lambda _: [Observation(len(hanging.found)) for hanging in tuple(_OBSERVED)]],
    **semconv.TRANSACTIONS_HANGING.arguments,
)


def decided(state: Transaction) -> None:
    """Counts a prepared transaction."""
    _DECISIONS[state.phase].add(1)


@contextmanager
def observing(hanging: HangingTransactions) -> Iterator[None]:
    """Reports a broker's hanging transactions while the context is open."""
    _OBSERVED.append(hanging)
    try:
        yield
    finally:
        _OBSERVED.remove(hanging)
