"""Admits the config change that begins a conversion."""

from collections.abc import Mapping

from aquifer_core.config.conversion import conversion_of
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers, load_topics
from aquifer_metadata.adapters.postgres.journal.coordinators import require_coordinator
from aquifer_metadata.adapters.postgres.tables import topic
from aquifer_metadata.domain.conversion.admission import check_convertible


async def admit_conversion(
    connection: AsyncConnection, name: str, *, before: Mapping[str, str], after: Mapping[str, str]
) -> None:
    """Raises `InvalidConfigurationError` if a change of a topic's configs begins a conversion that cannot work."""
    if conversion_of(after) and not conversion_of(before):
        [found] = await load_topics(connection, topic.c.name == name)
        check_convertible(found, await load_brokers(connection))
        await require_coordinator(connection)
