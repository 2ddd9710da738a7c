"""The reports of commands that create and delete ACLs, users and quotas."""

from collections.abc import Awaitable, Callable, Sequence

from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import counted
from aquifer_admin.terminal.prompts import confirm
from aquifer_admin.terminal.render import Column, Report, table


def change_report(
    verb: str, noun: str, columns: Sequence[Column], rows: Sequence[Document], *, dry_run: bool
) -> Report:
    """Reports created or deleted rows. `verb` is `created` or `deleted`, and also the document's key for the rows."""
    title = f"Dry run; {noun}s that would be {verb}" if dry_run else f"{verb.title()} {noun}s"
    return Report(document={"applied": not dry_run, verb: rows}, body=table(title, columns, rows))


async def delete_shown(
    delete: Callable[[], Awaitable[None]],
    noun: str,
    columns: Sequence[Column],
    rows: Sequence[Document],
    *,
    dry_run: bool,
    yes: bool,
) -> Report:
    """Calls `delete` after the user has confirmed the rows, and returns the report.

    `yes` skips the confirmation. A dry run neither asks nor deletes.
    """
    if not dry_run:
        if not yes:
            confirm(f"Delete {counted(len(rows), noun)}?", table("To delete", columns, rows))
        await delete()
    return change_report("deleted", noun, columns, rows, dry_run=dry_run)
