"""What needs an operator's attention, each with its remedy."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata.wal import PinReason

from aquifer_admin.connection import Role
from aquifer_admin.documents import Document
from aquifer_admin.render import as_duration
from aquifer_admin.web.queries import Brokers, Health, Service, Wal
from aquifer_admin.web.templating import counted

_OVERDUE_MS: Final = 3_600_000
"""As in the alerts AquiferCopyLagOld and AquiferWalFilesOld."""
_NAMED_PARTITIONS: Final = 5
_WITHOUT: Final = {
    Role.METADATA: "leaders do not change, groups do not commit and coordinated topics take no records",
    Role.STORAGE: "nothing is tiered or read from the bucket, and diskless topics take no records",
    Role.MANAGER: "broker nodes tier nothing and serve no records from the bucket",
}
_DEPENDENCY: Final = {Role.METADATA: " and PostgreSQL", Role.STORAGE: " and the object store"}
_USUAL_PINS: Final = (PinReason.GRACE_PERIOD, PinReason.NOT_RELEASED, PinReason.TOPIC_DELETING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A problem. Commands in `remedy` are between backticks.

    Attributes:
        is_outage: something is not served; otherwise it is a warning.
        partitions: the first few that it concerns, as topic and number.
    """

    title: str
    remedy: str
    is_outage: bool = False
    partitions: Sequence[tuple[str, int]] = ()


def findings(
    services: Sequence[Service], health: Health | None, brokers: Brokers | None, wal: Wal | None
) -> list[Finding]:
    """Outages first. What could not be read is None."""
    found = list(_of_services(services))
    if health is not None:
        found += _of_processes(health.status)
        found += _of_messages(health.status, services)
        found += _of_replicas(health.status["unhealthy_partitions"])
        found += _of_tiering(health)
    if brokers is not None:
        found += _of_moves(brokers)
    if wal is not None:
        found += _of_wal(wal)
    return sorted(found, key=lambda each: not each.is_outage)


def _of_services(services: Sequence[Service]) -> Iterator[Finding]:
    serving = {each.role for each in services if each.problem is None}
    for each in services:
        if each.problem is None:
            continue
        effect = (
            "Another replica serves" if each.role in serving else f"Meanwhile {_WITHOUT[each.role]}"
        )
        yield Finding(
            title=f"The {each.role} service at {each.address} is down: {each.problem}.",
            remedy=f"{effect}. Start it, or check its log{_DEPENDENCY.get(each.role, '')}."
            f" If the address is wrong, start the console with `{each.role.option}`.",
            is_outage=True,
        )


def _of_processes(status: Document) -> Iterator[Finding]:
    for each in status["services"]:
        if each["state"] == "serving" and each["error"]:
            title = f"The {each['service']} service at {each['address']} reports an error."
            yield Finding(title=title, remedy=_sentence(each["error"]), is_outage=True)
    for each in status["brokers"] or ():
        number = each["broker_id"]
        if not each["alive"]:
            remedy = (
                f"Start it. If it is gone for good, run `aquifer brokers drain {number} --apply`"
                f" and then `aquifer brokers remove {number}`."
            )
            yield Finding(title=f"Broker {number} is down.", remedy=remedy, is_outage=True)
        elif f"broker {number}" in status["down"]:
            yield Finding(
                title=f"Broker {number} does not answer: {each['error'] or 'not serving'}.",
                remedy="Check its log, and that the console can reach its advertised addresses.",
                is_outage=True,
            )
    for each in status["coordinators"]:
        if each["role"] == "owner" and each["state"] != "serving":
            yield Finding(
                title=f"The coordinator at {each['address']} is {each['state']}.",
                remedy="Coordinated topics take no records until it is back or a standby takes over."
                " Start it, or check its log.",
                is_outage=True,
            )


def _of_messages(status: Document, services: Sequence[Service]) -> Iterator[Finding]:
    """The errors and warnings of `aquifer status`, which end with their remedy."""
    # The outage of a service has its own finding, and an unused manager needs none.
    known = tuple(f"{each.role} at " for each in services if each.problem)
    if all(each.role is not Role.MANAGER for each in services):
        known += (f"{Role.MANAGER} at ",)
    for kind in ("errors", "warnings"):
        for text in status[kind]:
            if not text.partition(": ")[2].startswith(known):
                title, remedy, *_ = *re.split(r"[;.] ", text, maxsplit=1), ""
                yield Finding(
                    title=_sentence(title), remedy=_sentence(remedy), is_outage=kind == "errors"
                )


def _of_replicas(unhealthy: Sequence[Document]) -> Iterator[Finding]:
    by_state = defaultdict(list)
    for row in unhealthy:
        by_state[row["state"]].append(row)
    for state, rows in by_state.items():
        awaited = sorted({number for row in rows for number in row["waiting_for"]})
        brokers = f"broker{'s' * (len(awaited) != 1)} {', '.join(map(str, awaited))}".strip()
        remedy = {
            "offline": f"Nothing is read or written there. Start {brokers}.",
            "recovering": f"They serve again after recovery. If it lasts, check the log of {brokers}.",
        }.get(state, f"Start {brokers}, or wait while the replicas there catch up.")
        yield Finding(
            title=f"{counted(len(rows), 'partition')} {'is' if len(rows) == 1 else 'are'} {state}.",
            remedy=remedy,
            is_outage=state != "under-replicated",
            partitions=_named(rows),
        )


def _of_tiering(health: Health) -> Iterator[Finding]:
    totals = health.status["partitions"] or {}
    if rows := health.failing:
        yield Finding(
            title=f"Tiering fails for {counted(len(rows), 'partition')}: {rows[0]['last_error']}",
            remedy="It is retried, and records stay on the brokers. Open a partition to see why,"
            " or run `aquifer store check`.",
            partitions=_named(rows),
        )
    if rows := health.paused:
        yield Finding(
            title=f"Tiering is paused for {counted(len(rows), 'partition')}.",
            remedy=f"Their local logs grow until you run `aquifer partitions resume {rows[0]['topic']}`.",
            partitions=_named(rows),
        )
    if (totals.get("copy_lag_ms") or 0) > _OVERDUE_MS:
        yield Finding(
            title=f"Records that are {as_duration(totals['copy_lag_ms'])} old wait to be tiered.",
            remedy="Find the partition with `aquifer partitions list`, and ask `aquifer why TOPIC`.",
        )
    if count := totals.get("expiration_paused_topics"):
        yield Finding(
            title=f"Retention of {counted(count, 'topic')} is paused after a recovery.",
            remedy="Review it with `aquifer metadata confirm`, then add `--apply`.",
        )


def _of_moves(brokers: Brokers) -> Iterator[Finding]:
    if blocked := [each for each in brokers.moves if each.blocked_by]:
        yield Finding(
            title=f"{counted(len(blocked), 'move')} cannot finish: {blocked[0].blocked_by}.",
            remedy="Start the broker, or plan again with `aquifer rebalance`.",
            partitions=[(each.topic, each.partition) for each in blocked[:_NAMED_PARTITIONS]],
        )


def _of_wal(wal: Wal) -> Iterator[Finding]:
    if wal.is_suspended and wal.pins:
        yield Finding(
            title="WAL files are not deleted while the database is outdated or being recovered.",
            remedy="Finish the recovery; see `aquifer metadata rebuild`.",
        )
    by_cause = defaultdict(list)
    for pin in wal.pins:
        if pin["reason"] not in _USUAL_PINS or pin["oldest_age_ms"] > _OVERDUE_MS:
            by_cause[pin["waiting_for"]].append(pin)
    for cause, pins in by_cause.items():
        yield Finding(
            title=f"WAL files of {counted(len(pins), 'partition')} have been kept for up to"
            f" {as_duration(pins[0]['oldest_age_ms'])}.",
            remedy=f"They wait for {cause or 'their release'}. `aquifer wal` lists them.",
            partitions=_named(pins),
        )


def _named(rows: Sequence[Document]) -> list[tuple[str, int]]:
    return [(row["topic"], row["partition"]) for row in rows[:_NAMED_PARTITIONS]]


def _sentence(text: str) -> str:
    return text and f"{text[0].upper()}{text[1:].removesuffix('.')}."
