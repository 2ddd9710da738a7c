"""Keeps links apart from what cannot handle them: processes before release 0.5.0, and the metadata topic."""

from typing import Final

from aquifer_core.cluster_metadata._links import LINK_FEATURE
from aquifer_core.cluster_metadata.metadata_topic import wrong_backend
from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE, BrokerInfo
from aquifer_core.config._linked import LINKED
from aquifer_core.errors import InvalidConfigurationError
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.older_processes import runs_older_metadata
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.journal.coordinators import require_coordinator
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE

# A linked topic can return from the trash without its link.
_ANY_LINK: Final = text(f"""
SELECT name FROM link UNION ALL
SELECT split_part(configs ->> '{LINKED}', ',', 1) FROM topic WHERE configs ? '{LINKED}' LIMIT 1
""")


async def check_may_link(connection: AsyncConnection) -> None:
    """Raises `InvalidRequestError` with the reason if this cluster cannot have a link."""
    await check_topics_writable(connection)
    live = [broker for broker in await load_brokers(connection) if broker.alive]
    needed = {LINK_FEATURE, COORDINATED_FEATURE}
    if not live:
        cause = "no broker node is running, and Apache Kafka cannot hold linked topics; start one"
    elif lacking := [broker.broker_id for broker in live if not needed <= set(broker.features)]:
        cause = f"brokers {lacking} cannot serve linked topics; upgrade them and set remote.log.storage.enable=true"
    elif await runs_older_metadata(connection):
        cause = "a metadata service of an earlier release is running; finish the upgrade"
    elif await connection.scalar(STATE_IN_USE):
        cause = "its segment metadata is in the metadata topic; move it with `aquifer metadata import --bootstrap-server HOST:PORT`"
    else:
        await require_coordinator(connection)
        return
    raise InvalidConfigurationError(f"this cluster cannot have a link, because {cause}")


async def check_serves_links(connection: AsyncConnection, broker: BrokerInfo) -> None:
    """Raises `InvalidConfigurationError` for a broker that would look for a linked topic in the journal."""
    if LINK_FEATURE not in broker.features and (name := await connection.scalar(_ANY_LINK)):
        raise InvalidConfigurationError(
            f"broker {broker.broker_id} is of a release that cannot serve the topics of link {name!r}; upgrade it",
            metadata={"brokerId": str(broker.broker_id)},
        )


async def check_no_link(connection: AsyncConnection) -> None:
    """Raises `PreconditionError` if a link needs the segment metadata to stay in PostgreSQL."""
    if name := await connection.scalar(_ANY_LINK):
        raise wrong_backend(
            f"link {name!r} needs segment metadata in PostgreSQL; first promote its topics and delete it"
        )
