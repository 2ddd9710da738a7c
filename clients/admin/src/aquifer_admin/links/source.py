"""Connects to the source of a link."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.errors import ErrorReason, InvalidRequestError, PreconditionError

from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.settings import ClientSettings, Security
from aquifer_admin.services.connection import Session


@asynccontextmanager
async def connect_source(
    session: Session, settings: ClientSettings, cluster_id: str = ""
) -> AsyncIterator[KafkaCluster]:
    """Connects to a link's source cluster, and yields the connection.

    It uses only `settings`, so that the source never gets a credential of this cluster.

    Raises:
        PreconditionError: `cluster_id` is given, and the source's brokers have another one.
    """
    from aquifer_client.kafka.wire import Connections  # noqa: PLC0415

    timeout_s = session.options.timeout_s
    connections = Connections(
        Security(settings.security, None),
        timeout_s,
        address_option="--source",
        has_login_options=False,
    )
    try:
        source = KafkaCluster(
            connections, settings.bootstrap, timeout_s, "the source has deleted it"
        )
        await source.describe(())
        if cluster_id not in ("", source.cluster_id):
            raise PreconditionError(
                (
                    f"the link follows cluster {cluster_id}, but these brokers are of cluster "
                    f"{source.cluster_id}; check --source"
                ),
                reason=ErrorReason.INVALID_CONFIGURATION,
            )
        yield source
    finally:
        await connections.close()


def source_settings(link: pb.Link, source: str | None, file: Path | None) -> ClientSettings:
    """Returns the settings for a connection to a link's source.

    `source` and `file` are the values of `--source` and `--command-config`. The link's stored
    address or login replaces a value that is missing.

    Raises:
        InvalidRequestError: `file` is missing and the link's login is sealed, so that only managers
            can read it.
    """
    if file is None and link.key_id:
        raise InvalidRequestError(
            f"only managers can read the login of link {link.name!r}; give one for the source with --command-config"
        )
    given = ClientSettings.read(source, file, option="--source")
    return ClientSettings(
        bootstrap=given.bootstrap or tuple((row.host, row.port) for row in link.bootstrap),
        security=given.security if file else dict(link.properties),
    )
