"""Creates and changes links, which copy the topics of another cluster, the source.

A link's login is the security properties with which it connects to the source. A login that
contains a secret is stored sealed, that is, encrypted by the storage service.
"""

import json
from collections.abc import Sequence
from copy import deepcopy
from pathlib import Path
from typing import NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.brokers import UnsupportedError
from aquifer_core.cluster_metadata.links import (
    OTHER_WAY,
    PLAIN_PROPERTIES,
    LinkPatterns,
    login_purpose,
)
from aquifer_core.errors import (
    InvalidConfigurationError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)

from aquifer_admin.kafka.failures import extended
from aquifer_admin.kafka.settings import Security
from aquifer_admin.links.source import connect_source, source_settings
from aquifer_admin.links.status import read_link
from aquifer_admin.services.connection import Session


class LinkOptions(NamedTuple):
    """What an operator sets. None keeps the link's value, or the default."""

    source: str | None
    command_config: Path | None
    topics: str | None
    excluded_topics: str | None
    groups: str | None
    max_bytes_per_second: int | None
    delay_ms: int | None
    skipped: Sequence[str] | None
    shared_access: bool | None = None


async def create_link(session: Session, name: str, options: LinkOptions) -> None:
    """Creates a link to the cluster that answers at the source's address."""
    link = pb.Link(name=name, topics=".*")
    _apply(link, options)
    sealed = await _sign_in(session, link, options)
    await session.metadata.put_link(link=link, sealed_properties=sealed)


async def read_or_revive(session: Session, name: str, wait_s: float) -> pb.ListLinksResponse:
    """Returns a link, and recreates it without a source if it does not exist.

    A link's copied topics can return from the trash after the link was deleted. The recreated link
    lets an operator promote them. `wait_s` limits the wait for the link's first report.
    """
    try:
        return await read_link(session.metadata, name, wait_s)
    except RemoteResourceNotFoundError:
        await session.metadata.put_link(link=pb.Link(name=name), without_source=True)
        return await read_link(session.metadata, name, wait_s)


async def alter_link(session: Session, name: str, options: LinkOptions) -> None:
    """Changes the given options of a link, unless another client changes the link meanwhile.

    The stored login is kept if neither the source's address nor the login is given. Otherwise the
    login is tried at the source and stored anew.
    """
    expected = (await read_link(session.metadata, name)).link
    link = deepcopy(expected)
    _apply(link, options)
    if options.source is None and options.command_config is None:
        link.ClearField("properties")
        link.ClearField("key_id")
        await session.metadata.put_link(
            link=link, replace=True, expected=expected, keep_properties=True
        )
    else:
        sealed = await _sign_in(session, link, options)
        await session.metadata.put_link(
            link=link, replace=True, expected=expected, sealed_properties=sealed
        )


def _apply(link: pb.Link, options: LinkOptions) -> None:
    """Copies the given options into `link`, except for the source's address and the login."""
    if options.topics is not None:
        link.topics = options.topics
    if options.excluded_topics is not None:
        link.excluded_topics = options.excluded_topics
    if options.groups is not None:
        link.groups = options.groups
    LinkPatterns(link.topics, link.excluded_topics, link.groups)  # Raises for an invalid pattern.
    if options.max_bytes_per_second is not None:
        link.max_bytes_per_second = options.max_bytes_per_second
    if options.delay_ms is not None:
        link.delay_ms = options.delay_ms
    if options.shared_access is not None:
        link.copies_shared_access = options.shared_access
    if options.skipped is not None:
        link.skipped[:] = sorted(set(options.skipped))


async def _sign_in(session: Session, link: pb.Link, options: LinkOptions) -> bytes:
    """Tries the login at the source, and stores the source's address and cluster id in `link`.

    A login without a secret is stored in `link.properties`, and the result is empty. A login with a
    secret is returned sealed, and `link.key_id` names the key that sealed it.
    """
    settings = source_settings(link, options.source, options.command_config)
    if not settings.bootstrap:
        raise InvalidRequestError("name the brokers to copy from with --source HOST:PORT")
    try:
        login = Security(settings.security, None).portable()
        async with connect_source(session, settings, link.source_cluster_id) as source:
            link.source_cluster_id = source.cluster_id or ""
    except (InvalidConfigurationError, UnsupportedError) as error:
        raise extended(error, OTHER_WAY) from error
    link.ClearField("bootstrap")
    link.ClearField("properties")
    link.ClearField("key_id")
    link.bootstrap.extend(
        pb.BrokerAddress(host=host, port=port) for host, port in settings.bootstrap
    )
    if login.keys() <= PLAIN_PROPERTIES:
        link.properties.update(login)
        return b""
    sealed = await session.storage.seal_secret(
        purpose=login_purpose(link.name, settings.bootstrap), secret=json.dumps(login).encode()
    )
    link.key_id = sealed.key_id
    return sealed.sealed
