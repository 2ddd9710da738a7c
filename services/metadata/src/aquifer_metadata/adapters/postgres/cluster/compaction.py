"""Keeps a cluster from having both compacted coordinated topics and the metadata topic.

The *metadata topic* is the alternative to PostgreSQL for segment metadata. It cannot record that
one segment replaces others, which the compaction of remote segments needs.
"""

from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.metadata_topic import wrong_backend
from aquifer_core.config.conversion import CONVERSION
from aquifer_core.config.declared import requested_configs
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import DISKLESS_MODE, is_compacted_remotely
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE

_COMPACTED_TOPIC: Final = text(f"""
SELECT name FROM topic WHERE (trim(configs ->> '{DISKLESS_MODE}') = 'coordinator' OR configs ? '{CONVERSION}')
  AND configs ->> 'cleanup.policy' LIKE '%compact%' LIMIT 1
""")


async def check_may_compact(
    connection: AsyncConnection, configs: Mapping[str, str], before: Mapping[str, str]
) -> None:
    """Refuses to make a topic compacted and coordinated while the metadata topic is in use.

    `configs` and `before` are the topic's new and former configs.

    Raises:
        InvalidConfigurationError: The change is refused.
    """
    # `requested_configs` counts a topic that is being converted as coordinated.
    if not is_compacted_remotely(requested_configs(configs)):
        return
    if is_compacted_remotely(requested_configs(before)):
        return  # The topic was compacted and coordinated before this change.
    if await connection.scalar(STATE_IN_USE):
        remedy = (
            "a coordinated topic can be compacted only with segment metadata in PostgreSQL; see "
            "`aquifer metadata import`"
        )
        raise refusal("cleanup.policy", configs["cleanup.policy"], remedy)


async def check_may_export(connection: AsyncConnection) -> None:
    """Raises `PreconditionError` if a topic needs its segments replaced, which the metadata topic cannot do."""
    if name := await connection.scalar(_COMPACTED_TOPIC):
        raise wrong_backend(
            f"the coordinated topic {name!r} is compacted, which needs segment metadata in PostgreSQL;"
            " keep it there, or first change the topic's cleanup.policy"
        )
