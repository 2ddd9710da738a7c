"""`aquifer acls`: list, create, delete and explain ACLs."""

import ipaddress
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata.access import Acl, Operation, Permission, ResourceType
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_core.text.escaping import shortened

from aquifer_admin.access import selection
from aquifer_admin.access.acls import create_acls, delete_acls, read_acls
from aquifer_admin.access.explanation import (
    Explanation,
    Ground,
    Question,
    check_principal_type,
    check_supported,
    explain,
    read_authorizer,
)
from aquifer_admin.access.users import absence_confirmed
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import UsageError
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.acl_tables import ACL_COLUMNS, acl_rows
from aquifer_admin.terminal.changes import change_report, delete_shown
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.kafka_options import at_most_one
from aquifer_admin.terminal.kafka_settings import admin_settings
from aquifer_admin.terminal.prompts import DryRunOption, YesOption
from aquifer_admin.terminal.render import Report, stacked, table, with_notices

app = typer.Typer(help="List, create, delete and explain ACLs.", no_args_is_help=True)

_GROUNDS: Final = {
    Ground.SUPER_USER: "It is in super.users, so no ACL applies to it.",
    Ground.SUSPENDED: "A recovery has suspended all ACLs; see `aquifer access confirm`.",
    Ground.DENY_ACL: "An ACL denies it, and a deny overrides every allow.",
    Ground.ALLOW_ACL: "An ACL allows it, and none denies it.",
    Ground.PROTECTED_TOPIC: "Only an ACL with its full name allows changing the remote log metadata topic.",
    Ground.NO_MATCHING_ACL: "The resource has ACLs, but none allows this.",
    Ground.NO_ACL_ON_RESOURCE: "The resource has no ACL, so allow.everyone.if.no.acl.found decides.",
}

_Names = list[str] | None
Principals = Annotated[
    _Names, typer.Option("--principal", metavar="User:NAME", help="Repeatable; User:* is everyone.")
]
Topics = Annotated[_Names, typer.Option("--topic", metavar="NAME", help="A topic, or '*'.")]
Groups = Annotated[_Names, typer.Option("--group", metavar="ID", help="A group, or '*'.")]
TransactionalIds = Annotated[
    _Names, typer.Option("--transactional-id", metavar="ID", help="A transactional id, or '*'.")
]
Cluster = Annotated[bool, typer.Option("--cluster", help="The cluster.")]
Prefixed = Annotated[bool, typer.Option("--prefixed", help="The names are prefixes.")]
Operations = Annotated[
    _Names,
    typer.Option(
        "--operation",
        metavar="NAME",
        help="Such as read, write, describe-configs or all; repeatable.",
    ),
]
Hosts = Annotated[
    _Names,
    typer.Option("--host", metavar="ADDRESS", help="The client's address, a CIDR block or '*'."),
]
Allow = Annotated[bool, typer.Option("--allow", help="ACLs that allow.")]
Deny = Annotated[bool, typer.Option("--deny", help="ACLs that deny.")]
Producer = Annotated[
    bool,
    typer.Option(
        "--producer",
        help="Write, describe and create on the topics; write and describe on the transactional ids.",
    ),
]
Consumer = Annotated[
    bool, typer.Option("--consumer", help="Read and describe on the topics; read on the groups.")
]
Idempotent = Annotated[
    bool,
    typer.Option("--idempotent", help="With --producer, also idempotent-write on the cluster."),
]


@command(app, "list", talks_kafka=True)
async def list_acls(
    session: Session,
    *,
    principal: Principals = None,
    topic: Topics = None,
    group: Groups = None,
    transactional_id: TransactionalIds = None,
    cluster: Cluster = False,
    prefixed: Prefixed = False,
    operation: Operations = None,
    host: Hosts = None,
    allow: Allow = False,
    deny: Deny = False,
    applying: Annotated[
        bool,
        typer.Option(
            "--applying",
            help="Also the prefixes and wildcards that cover the names and principals.",
        ),
    ] = False,
) -> Report:
    """List the ACLs that agree with every given option."""
    at_most_one({"--prefixed": prefixed, "--applying": applying})
    resources = _resources(topic, group, transactional_id, cluster=cluster)
    wanted = _selection(
        principal, resources, operation, host, allow=allow, deny=deny, prefixed=prefixed
    )
    async with connect(session, admin_settings(session)) as kafka:
        rows = acl_rows(wanted.among(await read_acls(kafka), applying=applying))
    return Report(document={"acls": rows}, body=table("ACLs", ACL_COLUMNS, rows))


@command(app, "create", talks_kafka=True)
async def create(
    session: Session,
    *,
    principal: Principals = None,
    topic: Topics = None,
    group: Groups = None,
    transactional_id: TransactionalIds = None,
    cluster: Cluster = False,
    prefixed: Prefixed = False,
    operation: Operations = None,
    producer: Producer = False,
    consumer: Consumer = False,
    idempotent: Idempotent = False,
    host: Hosts = None,
    allow: Allow = False,
    deny: Deny = False,
    dry_run: DryRunOption = False,
) -> Report:
    """Create an ACL for each combination of the options. By default they allow, from every host."""
    resources = _resources(topic, group, transactional_id, cluster=cluster)
    given = _selection(
        principal, resources, operation, host, allow=allow, deny=deny, prefixed=prefixed
    )
    acls = replace(given, producer=producer, consumer=consumer, idempotent=idempotent).exact()
    for acl in acls:
        selection.check_effective(acl)
    async with connect(session, admin_settings(session)) as kafka:
        stored = set(await read_acls(kafka))
        await check_supported(kafka, acls)
        if not dry_run:
            # ACLs that seem to exist are created too: the broker that listed them may not yet
            # have seen their deletion.
            await create_acls(kafka, acls)
    new = acl_rows(acl for acl in acls if acl not in stored)
    existing = [acl for acl in acls if acl in stored]
    report = change_report("created", "ACL", ACL_COLUMNS, new, dry_run=dry_run)
    doubts = dict.fromkeys(doubt for acl in acls for doubt in selection.doubts_about(acl))
    return with_notices(_with_others(report, "existing", "Already there", existing), list(doubts))


@command(app, "delete", talks_kafka=True)
async def delete(
    session: Session,
    *,
    principal: Principals = None,
    topic: Topics = None,
    group: Groups = None,
    transactional_id: TransactionalIds = None,
    cluster: Cluster = False,
    prefixed: Prefixed = False,
    operation: Operations = None,
    producer: Producer = False,
    consumer: Consumer = False,
    idempotent: Idempotent = False,
    host: Hosts = None,
    allow: Allow = False,
    deny: Deny = False,
    every: Annotated[
        bool,
        typer.Option(
            "--all",
            help="Every ACL that `aquifer acls list` shows with these options; denials only with --deny.",
        ),
    ] = False,
    dry_run: DryRunOption = False,
    yes: YesOption = False,
) -> Report:
    """Delete exactly the ACLs that `aquifer acls create` makes with the same options."""
    resources = _resources(topic, group, transactional_id, cluster=cluster)
    given = _selection(
        principal, resources, operation, host, allow=allow, deny=deny, prefixed=prefixed
    )
    at_most_one(
        {
            "--all": every,
            "--producer, --consumer or --idempotent": producer or consumer or idempotent,
        }
    )
    if every and not (principal or resources):
        raise UsageError("--all needs --principal or a resource")
    with_roles = replace(given, producer=producer, consumer=consumer, idempotent=idempotent)
    # With `--all` the options are a filter. Otherwise they name exact ACLs, as for `create`.
    named_acls = set() if every else set(with_roles.exact())
    async with connect(session, admin_settings(session)) as kafka:
        stored = await read_acls(kafka)
        if every:
            # Deleting a denial grants access, so `--all` deletes denials only with `--deny`.
            to_revoke = replace(given, permission=given.permission or Permission.ALLOW)
            to_delete = to_revoke.among(stored)
            kept_denials = sorted(set(given.among(stored)).difference(to_delete))
        else:
            # The named ACLs spell IPv6 hosts as Java does, and a stored ACL may not.
            to_delete = [acl for acl in stored if _with_java_host(acl) in named_acls]
            kept_denials = []
        # Before "nothing matches" is reported, earlier deletions must have reached the bucket.
        async with absence_confirmed(kafka, dry_run=dry_run):
            if kept_denials and not to_delete:
                raise InvalidRequestError(
                    "only denials match, so nothing was deleted; add --deny to delete them"
                )
            if not to_delete:
                raise InvalidRequestError(
                    "no ACL matches, so nothing was deleted; compare the pattern, host and "
                    "permission with `aquifer acls list`"
                )
        work = partial(delete_acls, kafka, to_delete)
        report = await delete_shown(
            work, "ACL", ACL_COLUMNS, acl_rows(to_delete), dry_run=dry_run, yes=yes
        )
    missing = sorted(named_acls.difference(map(_with_java_host, to_delete)))
    report = _with_others(report, "kept", "Denials that stay; --deny deletes them", kept_denials)
    return _with_others(report, "missing", "Not found", missing)


@command(app, "explain", talks_kafka=True)
async def explain_operation(
    session: Session,
    *,
    principal: Annotated[str, typer.Option(metavar="User:NAME", help="Who asks.")],
    operation: Annotated[str, typer.Option(metavar="NAME", help="Such as read or write.")],
    topic: Annotated[_Names, typer.Option(metavar="NAME", help="On this topic.")] = None,
    group: Annotated[_Names, typer.Option(metavar="ID", help="On this group.")] = None,
    transactional_id: Annotated[
        _Names, typer.Option(metavar="ID", help="On this transactional id.")
    ] = None,
    cluster: Annotated[bool, typer.Option("--cluster", help="On the cluster.")] = False,
    host: Annotated[
        str | None,
        typer.Option(metavar="ADDRESS", help="From this address. Default: one that no ACL names."),
    ] = None,
) -> Report:
    """Say which rule allows or denies an operation."""
    resources = _resources(topic, group, transactional_id, cluster=cluster)
    question = _question(principal, operation, resources, host)
    settings = admin_settings(session)
    async with connect(session, settings) as kafka:
        acls, authorizer = await read_acls(kafka), await read_authorizer(kafka)
    check_principal_type(question.principal, authorizer)
    if not settings.bootstrap:
        # Without --bootstrap, the brokers came from the metadata service, so they are broker
        # nodes. Only that service knows whether a recovery has suspended the ACLs.
        authorizer = replace(authorizer, on_broker_nodes=True)
        with suppress(AquiferError):
            state = await session.metadata.describe_access_control()
            authorizer = replace(authorizer, is_suspended=state.suspended)
    return _explanation_report(question, explain(question, acls, authorizer))


def _question(
    principal: str, operation: str, resources: Sequence[selection.Resource], host: str | None
) -> Question:
    """Builds the question for `aquifer acls explain` from its options.

    Raises:
        UsageError: there is not exactly one resource, or a value is invalid.
    """
    if len(resources) != 1:
        raise UsageError("give one --topic, --group or --transactional-id, or --cluster")
    question = Question(
        principal=selection.principal_of(principal),
        operation=selection.operation_of(operation),
        resource=resources[0],
        host=host,
    )
    selection.check_principal(question.principal)
    kind, name = question.resource
    if kind == ResourceType.TOPIC:
        selection.check_topic(name)
    selection.check_operation(kind, question.operation)
    try:
        if host is not None:
            ipaddress.ip_address(host)
    except ValueError:
        raise UsageError(f"invalid --host {shortened(str(host))!r}; give an IP address") from None
    return question


def _explanation_report(question: Question, explanation: Explanation) -> Report:
    """Shows the verdict on a question, its reason, and the ACLs that are involved."""
    kind, name = question.resource
    operation = selection.word(Operation, question.operation)
    verdict = {True: "Allowed", False: "Denied", None: "Unknown"}[explanation.allowed]
    resource = (
        "the cluster"
        if kind == ResourceType.CLUSTER
        else f"{selection.word(ResourceType, kind)} {name!r}"
    )
    origin = f" from {question.host}" if question.host else ""
    ground = _GROUNDS[explanation.ground]
    deciding_operations = {acl.operation for acl in explanation.deciding}
    # An ACL for another operation can decide, as Read implies Describe. The text then says so.
    is_implied = deciding_operations and deciding_operations.isdisjoint(
        (question.operation, Operation.ALL)
    )
    if is_implied:
        ground += (
            f" Allowing {selection.word(Operation, min(deciding_operations))} implies {operation}."
        )
    acl_tables = {
        "deciding": ("Decided by", explanation.deciding),
        "overridden": ("Overridden", explanation.overridden),
        "other_hosts": ("Only for other hosts; see --host", explanation.other_hosts),
    }
    document: Document = {
        "principal": question.principal,
        "operation": operation,
        "resource_type": selection.word(ResourceType, kind),
        "resource_name": name,
        "host": question.host,
        "allowed": explanation.allowed,
        "reason": explanation.ground.value,
        **{key: acl_rows(acls) for key, (_, acls) in acl_tables.items()},
        "unknown": list(explanation.unknown),
        "notices": [],
    }
    body = stacked(
        f"{verdict}: {operation} on {resource} for {question.principal}{origin}. {ground}",
        *(
            table(title, ACL_COLUMNS, document[key])
            for key, (title, acls) in acl_tables.items()
            if acls
        ),
    )
    return with_notices(Report(document=document, body=body), explanation.notices)


def _resources(
    topics: _Names, groups: _Names, transactional_ids: _Names, *, cluster: bool
) -> list[selection.Resource]:
    named = {
        ResourceType.TOPIC: topics,
        ResourceType.GROUP: groups,
        ResourceType.TRANSACTIONAL_ID: transactional_ids,
    }
    found = [(kind, name) for kind, names in named.items() for name in names or ()]
    return [*found, selection.CLUSTER] if cluster else found


def _selection(
    principals: _Names,
    resources: Sequence[selection.Resource],
    operations: _Names,
    hosts: _Names,
    *,
    allow: bool,
    deny: bool,
    prefixed: bool,
) -> selection.Selection:
    """Builds a selection from the options that `list`, `create` and `delete` share."""
    at_most_one({"--allow": allow, "--deny": deny})
    permission = None
    if allow:
        permission = Permission.ALLOW
    elif deny:
        permission = Permission.DENY
    return selection.Selection(
        principals=list(map(selection.principal_of, principals or ())),
        resources=resources,
        operations=list(map(selection.operation_of, operations or ())),
        hosts=hosts or (),
        permission=permission,
        prefixed=prefixed,
    )


def _with_java_host(acl: Acl) -> Acl:
    return acl._replace(host=selection.java_host(acl.host))


def _with_others(report: Report, key: str, title: str, acls: Sequence[Acl]) -> Report:
    """Adds a table, and the JSON field `key`, for selected ACLs that the command has not changed."""
    rows = acl_rows(acls)
    body = stacked(report.body, table(title, ACL_COLUMNS, rows)) if rows else report.body
    return Report(document=report.document | {key: rows}, body=body)
