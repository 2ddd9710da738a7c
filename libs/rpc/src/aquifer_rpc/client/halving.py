"""Asks for fewer things at a time when the response does not fit into a message."""

from collections.abc import Awaitable, Callable, Sequence

from aquifer_core.bounds.services import LOG_DESCRIPTIONS
from aquifer_core.errors import AquiferError

from aquifer_rpc.errors import RESPONSE_LIMIT


async def in_halves_if_too_large[Query, Answer](
    ask: Callable[[Sequence[Query]], Awaitable[list[Answer]]], queries: Sequence[Query]
) -> list[Answer]:
    """Returns one answer per query, in order. Splits the queries in halves while a response is too large.

    `ask` must have no side effects, because it may be called again for the same queries.
    """
    try:
        return await ask(queries)
    except AquiferError as error:
        if len(queries) <= 1 or not _is_too_large(error):
            raise
    middle = len(queries) // 2
    first = await in_halves_if_too_large(ask, queries[:middle])
    return first + await in_halves_if_too_large(ask, queries[middle:])


def _is_too_large(error: AquiferError) -> bool:
    return error.metadata.get("limit") in (LOG_DESCRIPTIONS.name, RESPONSE_LIMIT)
