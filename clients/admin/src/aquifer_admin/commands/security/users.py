"""`aquifer users`: list, create and delete SCRAM users."""

from collections.abc import Iterable
from dataclasses import asdict
from typing import Annotated, Final

import typer
from aquifer_core.bounds.access import ACCESS_NAME, SCRAM_ITERATIONS
from aquifer_core.cluster_metadata.access import MIN_SCRAM_ITERATIONS, SCRAM_HASHES
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.escaping import shortened

from aquifer_admin.access import users
from aquifer_admin.access.acls import delete_acls, read_grants
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.acl_tables import ACL_COLUMNS, acl_rows
from aquifer_admin.terminal.changes import change_report
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.kafka_settings import admin_settings
from aquifer_admin.terminal.passwords import read_password
from aquifer_admin.terminal.prompts import DryRunOption, YesOption, confirm
from aquifer_admin.terminal.render import Column, Report, stacked, table, with_notices

app = typer.Typer(help="List, create and delete SCRAM users.", no_args_is_help=True)

_COLUMNS: Final = (
    Column(key="user", header="USER", wraps=True),
    Column(key="mechanism", header="MECHANISM"),
    Column(key="iterations", header="ITERATIONS", justify="right"),
)


@command(app, "list", talks_kafka=True)
async def list_users(
    session: Session,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[USER]...", help="Default: all.")
    ] = None,
) -> Report:
    """List the stored SCRAM credentials. Users in the brokers' own files are not among them."""
    async with connect(session, admin_settings(session)) as cluster:
        stored = await users.read_credentials(cluster)
    rows = _rows(users.select_credentials(stored, names) if names else stored)
    return Report(document={"credentials": rows}, body=table("Users", _COLUMNS, rows))


@command(app, "create", talks_kafka=True)
async def create(
    session: Session,
    # A list, because the parser's error for an extra argument would print it, and it may be a
    # password.
    names: Annotated[list[str], typer.Argument(metavar="USER", help="The name, without User:.")],
    *,
    password_file: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", help="Has the password. Default: a prompt, or standard input."
        ),
    ] = None,
    mechanism: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help=(
                f"{' or '.join(SCRAM_HASHES)}; repeatable. Default: those that the user has, or "
                f"{users.DEFAULT_MECHANISM}."
            ),
        ),
    ] = None,
    iterations: Annotated[
        int | None,
        typer.Option(
            min=MIN_SCRAM_ITERATIONS,
            max=SCRAM_ITERATIONS.most,
            help=f"Of the password's hash. Default: as before, or {MIN_SCRAM_ITERATIONS}.",
        ),
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Change the password if the user exists.")
    ] = False,
    dry_run: DryRunOption = False,
) -> Report:
    """Create a SCRAM user, or change its password."""
    name, mechanisms = _new_name(names), _mechanisms(mechanism)
    settings = admin_settings(session)
    password = None if password_file is None else read_password(password_file)
    async with connect(session, settings) as cluster:
        stored = await users.read_credentials(cluster)
        plan = users.plan_credentials(name, stored, mechanisms, iterations, replace=replace)
        if not dry_run:
            await users.set_password(cluster, plan, password or read_password(None))
    current_mechanisms = {credential.mechanism for credential in stored if credential.user == name}
    rows = [
        asdict(credential) | {"replaces": credential.mechanism in current_mechanisms}
        for credential in plan
    ]
    columns = (*_COLUMNS, Column(key="replaces", header="REPLACES"))
    unchanged_mechanisms = sorted(
        current_mechanisms.difference(credential.mechanism for credential in plan)
    )
    return with_notices(
        change_report("created", "credential", columns, rows, dry_run=dry_run),
        [
            f"The user keeps its earlier password for {unchanged}."
            for unchanged in unchanged_mechanisms
        ],
    )


@command(app, "delete", talks_kafka=True)
async def delete(
    session: Session,
    names: Annotated[list[str], typer.Argument(metavar="USER...", help="Names of users.")],
    *,
    mechanism: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Repeatable. Default: all.")
    ] = None,
    deletes_acls: Annotated[
        bool | None,
        typer.Option(
            "--delete-acls/--keep-acls",
            help="What becomes of the ACLs that allow something to the users. Required if there are any.",
        ),
    ] = None,
    dry_run: DryRunOption = False,
    yes: YesOption = False,
) -> Report:
    """Delete the SCRAM credentials of users. Their denials, quotas and open connections stay."""
    mechanisms = _mechanisms(mechanism)
    async with connect(session, admin_settings(session)) as cluster:
        stored = await users.read_credentials(cluster)
        async with users.absence_confirmed(cluster, dry_run=dry_run):
            to_delete = users.select_credentials(stored, names, mechanisms)
        users_with_credentials_left = {
            credential.user for credential in set(stored).difference(to_delete)
        }
        if deletes_acls is None:
            # Without a flag, look for ACLs that would outlive their user's last credential.
            users_to_check = set(names) - users_with_credentials_left
        else:
            users_to_check = set(names) if deletes_acls else set()
        grants = await read_grants(cluster, users_to_check)
        if grants and not deletes_acls:
            # The operator must choose. A later user could inherit ACLs that are kept, but a client
            # with a certificate or token of the same name may still need them.
            raise InvalidRequestError(
                f"a later user with the name of {shortened(grants[0].principal)!r} would inherit its ACLs,"
                " so nothing was deleted; add --delete-acls or --keep-acls"
            )
        rows, grant_rows = _rows(to_delete), acl_rows(grants)
        acl_tables = [table("Their ACLs", ACL_COLUMNS, grant_rows)] if grants else []
        if not dry_run:
            if not yes:
                also = f" and {counted(len(grants), 'ACL')}" if grants else ""
                question = f"Delete {counted(len(rows), 'credential')}{also}?"
                confirm(question, stacked(table("To delete", _COLUMNS, rows), *acl_tables))
            # The ACLs go first, so that a repeated command still finds the users after a failure.
            await delete_acls(cluster, grants)
            await users.delete_credentials(cluster, to_delete)
    report = change_report("deleted", "credential", _COLUMNS, rows, dry_run=dry_run)
    return with_notices(
        Report(
            document=report.document | {"deleted_acls": grant_rows},
            body=stacked(report.body, *acl_tables),
        ),
        ["Open connections stay, with whatever the remaining ACLs allow."],
    )


def _new_name(names: list[str]) -> str:
    """Returns the only name in `names`. Raises `UsageError` if there are several, or it is invalid."""
    name, *rest = names
    if rest:
        raise UsageError(
            "give one user; its password comes from a prompt, standard input or --password-file"
        )
    if not 0 < len(name.encode()) <= ACCESS_NAME.most or name != name.strip():
        raise UsageError(
            f"a user's name has 1 to {ACCESS_NAME.most} bytes, without white space around it"
        )
    if name.startswith("User:"):
        raise UsageError("give the user's name without User:, which only principals have")
    return name


def _mechanisms(given: list[str] | None) -> list[str]:
    found = [name.upper() for name in given or ()]
    if not SCRAM_HASHES.keys() >= set(found):
        raise UsageError(f"--mechanism must be {' or '.join(SCRAM_HASHES)}")
    return found


def _rows(credentials: Iterable[users.Credential]) -> list[Document]:
    return list(map(asdict, credentials))
