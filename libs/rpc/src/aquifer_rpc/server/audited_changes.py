"""Audits the changes that RPCs make, also on a server without identities."""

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
    """Wraps an RPC of `CHANGES`, and returns any other as it is."""
    if method not in CHANGES:
        return behavior

    def call(
        request: Any, context: grpc.aio.ServicerContext[Any, Any], access: CallAccess | None
    ) -> Awaitable[Any]:
        # A broker that passes on a client's request knows the principal, so the change is in its log.
        may_relay = access is None or access.is_broker
        if may_relay and AUDITED_KEY in text_metadata(context.invocation_metadata()):
            return behavior(request, context, access)
        peer = context.peer()

        def report(changes: list[Change]) -> None:
            if access is not None:
                access.changes = changes
                return
            for some in per_event(changes):
                audit(principal="anonymous", action=method, allowed=True, peer=peer, changes=some)

        return with_changes(method, request, behavior(request, context, access), report)

    return call
