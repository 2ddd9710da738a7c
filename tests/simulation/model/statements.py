"""Holds commands to their words and exit codes, for rule 3.

Words can add to what is owed, and never excuse a record.
"""

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from simulation.model import excuses
from simulation.model.ledger import Log, Record
from simulation.model.policy import HOUR_S
from simulation.model.rules import TRUTH, Problem

_PROMISE = re.compile(r"can bring (them|[\d,]+ of them) back for (?:(\d+)d)?(?:(\d+)h)?")
_ADMISSION = re.compile(r"may (have|still|be missing)|promotion is final")


class Claim(NamedTuple):
    """What the end of a command or request says: that something is done, or that it is not."""

    is_done: Callable[[], bool]
    is_success: bool
    detail: str
    operation: str = ""


def judge_claims(claims: Iterable[Claim]) -> Iterator[Problem]:
    """Yields the false claims. A change may take a while to reach every broker."""
    for claim in claims:
        if claim.is_success and not claim.is_done():
            yield Problem(TRUTH, "it reports success wrongly", (), claim.detail, 10)
        elif not claim.is_success and claim.is_done():
            yield Problem(TRUTH, "it reports a failure wrongly", (), claim.detail)


def judge_listing(log: Log, rows: Sequence[Mapping[str, Any]]) -> Iterator[Problem]:
    """Compares a topic's rows in `aquifer trash list --json` with what the trash owes.

    That of a deleted topic has `deleted_ms`.
    """
    is_listed = any("deleted_ms" in row for row in rows)
    if excuses.is_in_trash(log) and not is_listed:
        yield Problem(TRUTH, "the trash does not list a deleted topic", detail=log.name)
    if is_listed and (log.is_live or log.excused.final_s):
        yield Problem(TRUTH, "the trash lists a topic that it does not have", detail=str(rows))
    offsets = {(each.partition, each.offset or each.token) for each in excuses.restorable(log)}
    if log.is_live and sum(row["offsets"] for row in rows) < len(offsets):
        yield Problem(TRUTH, "the trash does not list deleted records", detail=str(rows))


def denies_change(code: int | None, text: str) -> bool:
    """Whether a command has failed, and lets its user believe that nothing has happened."""
    return bool(code) and not _ADMISSION.search(text)


def hold_to_promise(text: str, deleted: Iterable[Log | Record]) -> bool:
    """Notes for how long a command says that the trash keeps all that it deletes. Returns whether it says so."""
    promise = _PROMISE.search(text)
    if not promise or promise[1] != "them":
        return False
    hours = 24 * int(promise[2] or 0) + int(promise[3] or 0)
    for each in deleted:
        each.promised_s = time.time() + hours * HOUR_S
    return True
