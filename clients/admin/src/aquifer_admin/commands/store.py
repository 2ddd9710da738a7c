"""`aquifer store`: check the object store's compatibility, adopt or share it, or waive a safeguard.

To *adopt* a store is to record it as the one that the metadata describes. Storage services on any
other store then stop copying and deleting.
"""

from typing import Annotated

import typer
from aquifer_core.cluster_metadata.store_binding import Safeguard
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.output import documents
from aquifer_admin.services.connection import Session
from aquifer_admin.store.binding import Adoption, adopt_store, share_store
from aquifer_admin.store.keys import require_nothing_encrypted
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.prompts import YesOption, confirm
from aquifer_admin.terminal.render import Column, Report, progress_by_count, table

app = typer.Typer(
    help="Check, adopt or share the object store, or waive a safeguard.", no_args_is_help=True
)

# Added to --timeout for the whole set of checks, because the store may be slow.
_SUITE_S = 600.0

_WITHOUT = {
    Safeguard.KEY_RING: "A service without a key ring writes plain text, and cannot read what is encrypted.",
    Safeguard.SSE: "A service without that setting leaves the encryption to the bucket's default.",
    Safeguard.METADATA: "A service without a metadata service deletes segments for good, and accepts a wrong bucket.",
}

_CHECK = (
    Column(key="check", header="CHECK"),
    Column(key="outcome", header="OUTCOME", bad=lambda outcome: outcome in ("failed", "degraded")),
    Column(key="duration_ms", header="TIME", show=as_duration, justify="right"),
    Column(key="message", header="FOUND", wraps=True),
)


@command(app, "adopt")
async def adopt(
    session: Session,
    location: Annotated[
        str, typer.Argument(help="Such as s3://BUCKET/PREFIX, as the storage service printed it.")
    ],
    *,
    force: Annotated[
        bool,
        typer.Option("--force", help="Even if the running storage services have other stores."),
    ] = False,
) -> Report:
    """Let storage use a store that it refuses as not the one metadata describes.

    Segments that the store lacks stay unreadable, and storage services on any other store stop copying and deleting.
    """
    adoption = await adopt_store(session, location, force=force)
    return Report(
        document={
            "location": adoption.location,
            "previous_location": adoption.previous_location,
            "storage_locations": adoption.served,
        },
        body=_adopted(adoption),
    )


def _adopted(adoption: Adoption) -> str:
    """Describes an adoption: the storage services that it stops, and how to undo it."""
    sentences = [f"Adopted {adoption.location}."]
    if not adoption.served:
        sentences.append(
            "No storage service answered to confirm this location; start them, and check `aquifer status`."
        )
    sentences += [
        f"Storage at {address} has {location}, and stops copying and deleting."
        for address, location in adoption.served.items()
        if location != adoption.location
    ]
    if (previous := adoption.previous_location) and previous != adoption.location:
        # Undoing needs --force, because by then perhaps no running service has the previous store.
        sentences.append(
            f"To undo this, run `aquifer store adopt {shell_arguments(previous, options='--force')}`."
        )
    return " ".join(sentences)


@command(app, "share")
async def share(session: Session) -> Report:
    """Let an empty database start a new cluster in a bucket and key prefix that hold another one.

    If it replaces a lost database, run `aquifer metadata rebuild` instead: the new cluster has none
    of the old one's topics.
    """
    owner = await share_store(session.metadata)
    result = (
        "may share its store now. Start its brokers" if owner.is_new else "already uses its store"
    )
    return Report(
        document={"cluster_id": owner.cluster_id, "changed": owner.is_new},
        body=f"Cluster {owner.cluster_id} {result}.",
    )


@command(app, "waive")
async def waive(
    session: Session,
    safeguard: Annotated[
        Safeguard, typer.Argument(metavar="SAFEGUARD", help="key-ring, sse or metadata.")
    ],
    *,
    force: Annotated[
        bool, typer.Option("--force", help="Even if encrypted objects would be unreadable.")
    ] = False,
    yes: YesOption = False,
) -> Report:
    """Let storage services without a key ring, server-side encryption or a metadata service change
    a store that has had it.
    """
    effect = _WITHOUT[safeguard]
    if safeguard is Safeguard.KEY_RING and not force:
        await require_nothing_encrypted(session)
    if not yes:
        confirm(f"Waive {safeguard}?", effect)
    waived = await session.storage.waive_safeguard(safeguard=safeguard)
    return Report(
        document={"safeguard": safeguard, "changed": waived.was_required},
        body=f"The store does not require {safeguard} until a storage service starts with it again. {effect}",
    )


@command(app, "check")
async def check(session: Session) -> Report:
    """Test the object store for compatibility; exits with 1 if it cannot be used.

    Covers read-after-write, ranges, checksums, large requests, long keys, multipart uploads, listings,
    deletion, conditional writes, clock skew, lifecycle rules, and settings that multiply the cost of WAL files.
    Writes and deletes a few objects under .aquifer-check/.
    """
    checks = session.storage.check_store.within(session.options.timeout_s + _SUITE_S)
    results = []
    with progress_by_count() as progress:
        bar = progress.add_task("checking", total=None)
        async with checks.open() as answers:
            async for result in answers:
                results.append(result)
                progress.update(bar, completed=result.number, total=result.total)
    rows = list(map(documents.store_check, results))
    failed, degraded, unverified = (
        [row["check"] for row in rows if row["outcome"] == outcome]
        for outcome in ("failed", "degraded", "unverified")
    )
    document = {"ok": not failed, "failed": failed, "degraded": degraded, "unverified": unverified}
    return Report(
        document=document | {"checks": rows},
        body=table("Store", _CHECK, rows, caption=_verdict(failed, degraded, unverified)),
        exit_code=int(bool(failed)),
    )


def _verdict(failed: list[str], degraded: list[str], unverified: list[str]) -> str:
    if failed:
        return f"the store cannot be used: {', '.join(failed)}"
    if not (degraded or unverified):
        return "the store does everything"
    warnings = f", with warnings: {', '.join(degraded)}" if degraded else ""
    unknown = f"; not verified: {', '.join(unverified)}" if unverified else ""
    return f"the store can be used{warnings}{unknown}"
