"""Whether records leave the brokers' disks and the WAL files in time."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.wal import PinReason
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_duration
from aquifer_rpc.errors import is_unimplemented

from aquifer_admin.health.processes import failed_check
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Role, Session, is_unsupported
from aquifer_admin.wal.journal import read_pins
from aquifer_admin.wal.pins import pin_document, read_leader_pins

_OVERDUE_MS: Final = 3_600_000
"""As in the alerts AquiferCopyLagOld and AquiferWalFilesOld."""
_USUAL_PINS: Final = (PinReason.GRACE_PERIOD, PinReason.NOT_RELEASED, PinReason.TOPIC_DELETING)


def tiering_totals(rows: Sequence[Document], total: int) -> Document:
    """Sums a `Listing` of the managers' partitions."""
    return {
        "managed_partitions": total,
        "paused_partitions": sum(row["paused"] for row in rows),
        "failing_partitions": sum(row["last_error_reason"] is not None for row in rows),
        "copy_lag_bytes": sum(row["copy_lag_bytes"] for row in rows),
        "copy_lag_segments": sum(row["copy_lag_segments"] for row in rows),
        "copy_lag_ms": max((row["copy_lag_ms"] for row in rows), default=0),
    }


def tiering_findings(partitions: Sequence[Document]) -> Iterator[Finding]:
    """Takes the managers' partitions."""
    if rows := [each for each in partitions if each["last_error_reason"]]:
        yield FindingCode.TIERING_FAILING.found(
            "tiering",
            f"tiering fails for {counted(len(rows), 'partition')}: {rows[0]['last_error']}",
            f"it is retried, and records stay on the brokers. Ask `aquifer why {rows[0]['topic']}`, or run `aquifer store check`",
            _named(rows),
        )
    if rows := [each for each in partitions if each["paused"]]:
        yield FindingCode.TIERING_PAUSED.found(
            "tiering",
            f"tiering is paused for {counted(len(rows), 'partition')}",
            f"their local logs grow until you run `aquifer partitions resume {rows[0]['topic']}`",
            _named(rows),
        )
    if rows := [each for each in partitions if each["copy_lag_ms"] > _OVERDUE_MS]:
        yield FindingCode.TIERING_OVERDUE.found(
            "tiering",
            f"records that are {as_duration(max(each['copy_lag_ms'] for each in rows))} old wait to be tiered",
            f"ask `aquifer why {rows[0]['topic']}`",
            _named(rows),
        )


async def read_wal_findings(session: Session) -> list[Finding]:
    """The pins of coordinated partitions are costly to list, so that is done only if one is overdue."""
    try:
        pins = await read_leader_pins(session)
        use = await GrpcJournalStore(session.peer(Role.METADATA).connection).epoch_use()
        # A range from epoch 0 stands for an unconfirmed recovery, which has its own finding.
        if use is not None and any(0 < first < use.floor - _OVERDUE_MS for first, _ in use.used):
            pins += map(pin_document, await read_pins(session))
    except AquiferError as error:
        is_older = is_unsupported(error) or is_unimplemented(error)
        return [] if is_older else [failed_check("WAL files", Role.METADATA, error)]
    return list(wal_findings(pins))


def wal_findings(pins: Sequence[Document]) -> Iterator[Finding]:
    """One for each cause of pins that are overdue, or will not end by themselves."""
    by_cause = defaultdict(list)
    for pin in pins:
        if pin["reason"] not in _USUAL_PINS or pin["oldest_age_ms"] > _OVERDUE_MS:
            by_cause[pin["waiting_for"]].append(pin)
    for awaited, rows in by_cause.items():
        age = as_duration(max(each["oldest_age_ms"] for each in rows))
        yield FindingCode.WAL_FILES_KEPT.found(
            "WAL files",
            f"WAL files of {counted(len(rows), 'partition')} have been kept for up to {age}",
            f"they wait for {awaited or 'their release'}. `aquifer wal` lists them",
            _named(rows),
        )


def _named(rows: Sequence[Document]) -> Iterator[tuple[str, int]]:
    return ((row["topic"], row["partition"]) for row in rows)
