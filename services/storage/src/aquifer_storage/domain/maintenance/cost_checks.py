"""Checks for bucket settings that multiply the cost of WAL files, which live for minutes, and for
the time that one takes.
"""

from contextlib import suppress
from functools import partial
from statistics import median
from typing import Final

from aquifer_core.errors import AquiferError

from aquifer_storage.domain.maintenance.store_check import (
    Check,
    CheckContext,
    CheckFailedError,
    UnverifiedError,
)
from aquifer_storage.domain.ports import Surcharge, Surcharges

_TIMED_PUTS: Final = 7
_NEAR_MS: Final = 25


async def _write_latency(context: CheckContext) -> str:
    """Times small writes, and suggests uploads without a wait where they are probably free."""
    taken_ms = []
    for number in range(_TIMED_PUTS):
        began_s = context.clock.monotonic_s()
        await context.objects.put(context.key(str(number)), bytes(1000))
        taken_ms.append(1000 * (context.clock.monotonic_s() - began_s))
    found = f"a small PUT takes {(usual_ms := median(taken_ms)):.1f} ms"
    if not context.is_self_hosted or usual_ms > _NEAR_MS:
        return found
    return (
        f"{found}; this store is near and seems to be your own. If its requests are free, set"
        " diskless.wal.puts.per.second=1000 on the brokers, or s3.freeRequests=true in the chart,"
        " so that diskless writes do not wait up to 250 ms for an upload"
    )


async def _surcharges(context: CheckContext) -> Surcharges:
    if not context.surcharges:
        kept, deleted = context.key("kept"), context.key("deleted")
        await context.objects.put(deleted, b"1")
        await context.objects.put(kept, b"1")
        with suppress(AquiferError):  # a lock is among the settings, and `deletion` reports it too
            await context.objects.delete([deleted])
        context.surcharges.append(await context.tested.surcharges(kept, deleted))
    return context.surcharges[0]


async def _is_off(surcharge: Surcharge, name: str, context: CheckContext) -> str:
    try:
        settings = await _surcharges(context)
    except AquiferError as error:
        raise CheckFailedError(f"not verified: {error}") from error
    found = settings.get(surcharge, "")
    if surcharge is Surcharge.REPLICATION and not found:
        found = settings.get(Surcharge.REDUNDANCY, found)
    if found:
        raise CheckFailedError(found)
    if found is None:
        raise UnverifiedError(
            f"the back end or its credentials cannot read the setting; make sure that there is no {name}"
        )
    return f"no {name} was found"


COST_CHECKS: Final = (
    Check(
        name="write-latency", run=_write_latency, without="the time of a diskless write is unknown"
    ),
    Check(
        name="versioning",
        keeps=Surcharge.VERSIONING,
        run=partial(_is_off, Surcharge.VERSIONING, "versioning"),
        without="retention frees no space, and every WAL file stays billed, unless a lifecycle rule"
        " expires noncurrent versions and delete markers",
    ),
    Check(
        name="soft-delete",
        keeps=Surcharge.SOFT_DELETE,
        run=partial(_is_off, Surcharge.SOFT_DELETE, "soft delete"),
        without="at 7 days, a WAL file of ten minutes is billed 1,000 times as long: turn soft delete off",
    ),
    Check(
        name="storage-class",
        run=partial(_is_off, Surcharge.STORAGE_CLASS, "storage class with a minimum duration"),
        without="every WAL file is billed for at least 30 days, and requests cost more:"
        " make Standard or Hot the default",
    ),
    Check(
        name="object-lock",
        keeps=Surcharge.OBJECT_LOCK,
        run=partial(_is_off, Surcharge.OBJECT_LOCK, "lock on new objects"),
        without="WAL files and expired segments stay billed until it ends: use a bucket without it",
    ),
    Check(
        name="replication",
        keeps=Surcharge.REPLICATION,
        run=partial(_is_off, Surcharge.REPLICATION, "replication to another bucket or region"),
        without="every replicated WAL file is also billed for its transfer and its copy:"
        " that is the price of surviving a lost region, because a replica without wal/ lacks the acknowledged"
        " records of diskless topics that are not tiered yet (docs/operate/lost-region.md)",
    ),
    Check(
        name="flat-namespace",
        run=partial(_is_off, Surcharge.FOLDERS, "hierarchical namespace"),
        without="WAL epochs and uploads leave empty folders, which nothing deletes and which slow"
        " listings: use a bucket with a flat namespace",
    ),
)
