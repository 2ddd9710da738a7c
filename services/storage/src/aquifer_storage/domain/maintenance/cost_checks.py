"""Checks for surcharges, and for the time that the write of a WAL file takes.

A surcharge is a bucket setting, such as versioning, that multiplies the cost of WAL files, which
live for minutes.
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
    """Times small writes, and returns a message with the median.

    If the store is fast and self-hosted, its requests are probably free. The message then suggests
    settings with which brokers upload without waiting.
    """
    durations_ms = []
    for number in range(_TIMED_PUTS):
        began_s = context.clock.monotonic_s()
        await context.objects.put(context.key(str(number)), bytes(1000))
        durations_ms.append(1000 * (context.clock.monotonic_s() - began_s))
    median_ms = median(durations_ms)
    message = f"a small PUT takes {median_ms:.1f} ms"
    if not context.is_self_hosted or median_ms > _NEAR_MS:
        return message
    return (
        f"{message}; this store is near and seems to be your own. If its requests are free, set"
        " diskless.wal.puts.per.second=1000 on the brokers, or s3.freeRequests=true in the chart,"
        " so that diskless writes do not wait up to 250 ms for an upload"
    )


async def _surcharges(context: CheckContext) -> Surcharges:
    """Returns the bucket's surcharges, which are read once per run and cached in the context.

    The store's adapter detects them from one object that exists and one that was just deleted.
    """
    if not context.surcharges:
        kept, deleted = context.key("kept"), context.key("deleted")
        await context.objects.put(deleted, b"1")
        await context.objects.put(kept, b"1")
        # An object lock may refuse this. That lock is reported as a surcharge, and also by the
        # check `deletion`.
        with suppress(AquiferError):
            await context.objects.delete([deleted])
        context.surcharges.append(await context.tested.surcharges(kept, deleted))
    return context.surcharges[0]


async def _is_off(surcharge: Surcharge, name: str, context: CheckContext) -> str:
    """Checks that a surcharge is off, and returns a message that calls the setting `name`.

    Raises:
        CheckFailedError: The setting is on, or the store returned an error.
        UnverifiedError: The setting cannot be read.
    """
    try:
        settings = await _surcharges(context)
    except AquiferError as error:
        raise CheckFailedError(f"not verified: {error}") from error
    # A text if the setting is on, "" if it is off, and None if it is unknown.
    description = settings.get(surcharge, "")
    if surcharge is Surcharge.REPLICATION and not description:
        # This check also covers `REDUNDANCY`, the provider's own copies in another region.
        description = settings.get(Surcharge.REDUNDANCY, description)
    if description:
        raise CheckFailedError(description)
    if description is None:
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
