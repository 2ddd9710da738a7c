"""Whether records leave the brokers' disks and the WAL files in time."""

from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.manager.v1.remote_log_manager_service_pb2 import TASK_TYPE_REWRITE
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.wal import MAX_ROLL_DELAY_MS, PinReason
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.managed import Listing, ManagedPartition
from aquifer_admin.health.processes import failed_check
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role
from aquifer_admin.wal.pins import Pin, coordinated_pins, leader_pins

_OVERDUE_MS: Final = 3_600_000
"""As in the alert AquiferCopyLagOld."""
_WAL_OVERDUE_MS: Final = MAX_ROLL_DELAY_MS + _OVERDUE_MS
"""As in the alert AquiferWalFilesOld."""
_USUAL_PINS: Final = (PinReason.GRACE_PERIOD, PinReason.NOT_RELEASED, PinReason.TOPIC_DELETING)


@dataclass(frozen=True, slots=True, kw_only=True)
class TieringTotals:
    """Sums over the managers' partitions and Apache Kafka's tiered ones; None if the managers cannot be asked."""

    managed_partitions: int | None = None
    paused_partitions: int | None = None
    failing_partitions: int | None = None
    copy_lag_bytes: int | None = None
    copy_lag_segments: int | None = None
    copy_lag_ms: int | None = None


def tiering_totals(listing: Listing) -> TieringTotals:
    """Sums the partitions' states. `copy_lag_ms` is the largest lag."""
    states = [row.state for row in listing.rows]
    return TieringTotals(
        managed_partitions=listing.total,
        paused_partitions=sum(state.paused for state in states),
        failing_partitions=sum(row.failing_task is not None for row in listing.rows),
        copy_lag_bytes=sum(state.copy_lag_bytes for state in states),
        copy_lag_segments=sum(state.copy_lag_segments for state in states),
        copy_lag_ms=max((state.copy_lag_ms for state in states), default=0),
    )


def tiering_findings(
    partitions: Sequence[ManagedPartition], hidden_ids: Container[str] = ()
) -> Iterator[Finding]:
    """Yields up to four findings: for failing rewrites, other failing tasks, pauses, and overdue copies.

    `hidden_ids` are the ids of the topics in the trash, for which a suggested command needs
    `--topic-id`.
    """

    def target(row: ManagedPartition, *, with_number: bool = False) -> str:
        """Returns the command-line arguments that name the row's topic, or also its partition."""
        topic_id = row.state.topic_id_partition.topic_id
        options = f"--topic-id={topic_id}" if topic_id in hidden_ids else ""
        topic, number = row.name
        if with_number:
            return shell_arguments(topic, number, options=options)
        return shell_arguments(topic, options=options)

    failures = [(row, task) for row in partitions if (task := row.failing_task)]
    stuck = [(row, task) for row, task in failures if task.type == TASK_TYPE_REWRITE]
    other_failures = [(row, task) for row, task in failures if task.type != TASK_TYPE_REWRITE]
    if stuck:
        first, task = stuck[0]
        yield FindingCode.REWRITE_STUCK.found(
            "tiering",
            f"merging or compaction fails for {counted(len(stuck), 'partition')}: {task.last_error}",
            f"it is retried, and nothing is lost. Ask `aquifer why {target(first)}`",
            (row.name for row, _ in stuck),
        )
    if other_failures:
        first, task = other_failures[0]
        yield FindingCode.TIERING_FAILING.found(
            "tiering",
            f"tiering fails for {counted(len(other_failures), 'partition')}: {task.last_error}",
            (
                "it is retried, and records stay on the brokers. Ask "
                f"`aquifer why {target(first)}`, or run `aquifer store check`"
            ),
            (row.name for row, _ in other_failures),
        )
    if paused := [row for row in partitions if row.state.paused]:
        # If the partition has a pause of its own, the command must name it, because resuming the
        # topic would not end that pause.
        is_own = any(pause.HasField("partition") for pause in paused[0].state.pauses)
        yield FindingCode.TIERING_PAUSED.found(
            "tiering",
            f"tiering is paused for {counted(len(paused), 'partition')}",
            f"their local logs grow until you run `aquifer partitions resume {target(paused[0], with_number=is_own)}`",
            (row.name for row in paused),
        )
    if overdue := [row for row in partitions if row.state.copy_lag_ms > _OVERDUE_MS]:
        yield FindingCode.TIERING_OVERDUE.found(
            "tiering",
            f"records that are {as_duration(max(row.state.copy_lag_ms for row in overdue))} old wait to be tiered",
            f"ask `aquifer why {target(overdue[0])}`",
            (row.name for row in overdue),
        )


async def read_wal_findings(session: Session) -> list[Finding]:
    """Returns findings about the pins that keep WAL files for too long.

    The pins of coordinated partitions are costly to list, so they are read only if a WAL epoch that
    is still in use is overdue. An epoch's number is its start time in milliseconds.
    """
    try:
        pins = await leader_pins(session)
        epoch_use = await GrpcJournalStore(session.metadata.channel).epoch_use()
        # `used` has the ranges of epochs whose files are still needed, as (first, last). A range
        # from epoch 0 stands for an unconfirmed recovery, which has its own finding.
        if epoch_use is not None and any(
            0 < first_epoch < epoch_use.floor - _WAL_OVERDUE_MS for first_epoch, _ in epoch_use.used
        ):
            pins += await coordinated_pins(session)
    except AquiferError as error:
        return [failed_check("WAL files", Role.METADATA, error)]
    return list(wal_findings(pins))


def wal_findings(pins: Sequence[Pin]) -> Iterator[Finding]:
    """Yields a finding for each cause of pins that are overdue, or will not end by themselves."""
    by_cause = defaultdict(list)
    for pin in pins:
        if pin.reason not in _USUAL_PINS or pin.oldest_age_ms > _WAL_OVERDUE_MS:
            by_cause[pin.waiting_for].append(pin)
    for awaited, rows in by_cause.items():
        age = as_duration(max(row.oldest_age_ms for row in rows))
        yield FindingCode.WAL_FILES_KEPT.found(
            "WAL files",
            f"WAL files of {counted(len(rows), 'partition')} have been kept for up to {age}",
            f"they wait for {awaited or 'their release'}. `aquifer wal` lists them",
            ((row.topic, row.partition) for row in rows),
        )
