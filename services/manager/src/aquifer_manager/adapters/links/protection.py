"""Finds out which topics the source protects with ACLs."""

import asyncio
import math
from collections.abc import Collection

from aquifer_core.errors import InvalidRequestError, PermissionDeniedError

from aquifer_manager.adapters.links.access import ACL_S, list_acls
from aquifer_manager.adapters.links.denied import may_allow_everyone
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source
from aquifer_manager.domain.links.protection import readable_by_all


class Protection:
    """Decides whether a link's source protects a topic against anonymous readers.

    A topic is unprotected if the source has no authorizer. It is also unprotected if the link has
    no login, and the source's ACLs let a client without a login read it.

    A link with a login cannot tell what others may do, because Kafka hides its super users, its
    defaults and who can log in. It takes every topic of a source with an authorizer for protected.
    """

    def __init__(self, context: LinkContext) -> None:
        self._context = context
        self._due_s = -math.inf

    async def read(
        self, source: Source, topics: Collection[str], *, anyway: bool
    ) -> dict[str, bool]:
        """Returns whether each topic is protected, by name.

        A pause that grows with the number of ACLs follows each listing of them. During that pause
        the result is empty, unless `anyway` is set.
        """
        clock = self._context.clock
        if not topics:
            return {}
        if not anyway and clock.monotonic_s() < self._due_s:
            return {}
        try:
            acls = await list_acls(source)
        except PermissionDeniedError, InvalidRequestError:
            return dict.fromkeys(topics, True)  # The ACLs are unknown, so protection is assumed.
        self._due_s = clock.monotonic_s() + len(acls or ()) * ACL_S
        if acls is None:  # The source has no authorizer.
            return dict.fromkeys(topics, False)
        if self._context.link.key_id:  # The link has a login, which is encrypted with this key.
            return dict.fromkeys(topics, True)
        readable = await asyncio.to_thread(readable_by_all, acls, topics)
        # None stands for a topic without an ACL, for which the source's default decides.
        allowed_by_default = None in readable.values() and await may_allow_everyone(source, acls)
        return {
            name: not (allowed_by_default if allowed is None else allowed)
            for name, allowed in readable.items()
        }
