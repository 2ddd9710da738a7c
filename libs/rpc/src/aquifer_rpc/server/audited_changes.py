"""Writes the changes that RPCs make to the audit log, even on a server that authenticates nobody."""

from collections.abc import Awaitable, Callable
from typing import Any

import grpc.aio

from aquifer_rpc.auth.audit import audit
from aquifer_rpc.auth.authorizer import CallAccess
from aquifer_rpc.auth.changes import CHANGES, Change, per_event, with_changes
from aquifer_rpc.request_context import AUDITED_KEY, text_metadata

type _Unary = Callable[
    [Any, "grpc.aio.ServicerContext[Any, Any]", CallAccess | None], Awaitable[Any]
]


def auditing_changes(method: str, behavior: _Unary) -> _Unary:
    """Returns the RPC's handler, wrapped so that its changes are audited if it is in `CHANGES`.

    A call's `access` is None on a server without authorization, and its changes are then logged as
    anonymous. Otherwise they are attached to `access`, which writes the call's audit event.
    """
    if method not in CHANGES:
        return behavior

    def call(
        request: Any, context: grpc.aio.ServicerContext[Any, Any], access: CallAccess | None
    ) -> Awaitable[Any]:
        """Runs the handler and audits its changes, unless a broker audits them itself."""
        # A broker that relays a client's request knows the principal, so it audits the change and
        # sends the `AUDITED_KEY` header. Without authorization, any caller may be a broker.
        may_be_broker = access is None or access.is_broker
        if may_be_broker and AUDITED_KEY in text_metadata(context.invocation_metadata()):
            return behavior(request, context, access)
        peer = context.peer()

        def report(changes: list[Change]) -> None:
            """Attaches the changes to the call's audit event, or else logs them as anonymous."""
            if access is not None:
                access.changes = changes
                return
            for event_changes in per_event(changes):
                audit(
                    principal="anonymous",
                    action=method,
                    allowed=True,
                    peer=peer,
                    changes=event_changes,
                )

        return with_changes(method, request, behavior(request, context, access), report)

    return call
