"""Reads and writes the rows of links.

The table `link` has each link's definition as a JSON document. The table `link_run` has the manager
that runs the link, its last report, and the pending request for a promotion. A linked topic names
its link in the config `LINKED`.
"""

from typing import Any, Final, NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.linked import LINKED, Linked, link_of
from aquifer_core.config.protection import PROTECTED
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import shortened
from google.protobuf import json_format
from sqlalchemy import Boolean, ColumnElement, func, literal_column, select, text
from sqlalchemy.dialects.postgresql import JSONB, insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import link, link_run, topic, topic_partition

HOLD_MS: Final = 10_000
"""How long a lease, or the request for a promotion, lasts."""

IS_LINKED: Final = literal_column(f"configs ? '{LINKED}'", Boolean)
"""Matches linked topics. The key is a literal, because the index does not match a parameter."""

# The distance counts, because the clock may have been set back.
_PROMOTION: Final = text(f"""
SELECT promotion FROM link_run WHERE name = :name AND abs({DATABASE_NOW_MS} - requested_ms) < {HOLD_MS}
""")
_PARTITIONS: Final = (
    select(func.max(topic_partition.c.partition) + 1)
    .where(topic_partition.c.topic_id == topic.c.topic_id)
    .scalar_subquery()
)


class _LinkedTopicRow(NamedTuple):
    """A linked topic. `state` is the value of its config that names the link."""

    name: str
    topic_id: KafkaUuid
    state: str
    partitions: int
    is_protected: bool | None


class OwnTopic(NamedTuple):
    """A linked topic, with its state."""

    info: TopicInfo
    linked: Linked


def no_such_link(name: str) -> RemoteResourceNotFoundError:
    """Returns the error for a link that does not exist."""
    return RemoteResourceNotFoundError(
        f"link {shortened(name)!r} does not exist; see `aquifer link status`",
        reason=ErrorReason.LINK_NOT_FOUND,
    )


async def load_link(connection: AsyncConnection, name: str) -> pb.StoredLink:
    """Reads a link. Raises `RemoteResourceNotFoundError` if there is none."""
    return await _load(connection, name, link.c.document)


async def load_without_access(connection: AsyncConnection, name: str) -> pb.StoredLink:
    """Reads a link like `load_link`, but not its ACLs and quotas, which can be many. Never save the result."""
    return await _load(connection, name, literal_column("document - 'acls' - 'quotas'", JSONB))


async def _load(
    connection: AsyncConnection, name: str, column: ColumnElement[Any]
) -> pb.StoredLink:
    query = select(column).where(link.c.name == name).select_from(link)
    if "\0" in name or (document := await connection.scalar(query)) is None:
        raise no_such_link(name)
    return json_format.ParseDict(document, pb.StoredLink(), ignore_unknown_fields=True)


async def save_link(connection: AsyncConnection, stored: pb.StoredLink) -> None:
    """Inserts or replaces a link's row.

    Call it under the cluster's lock, and raise the cluster's version, so that the link's manager
    and the cluster manifest pick up the change.
    """
    document = json_format.MessageToDict(stored, preserving_proto_field_name=True)
    statement = insert(link).values(name=stored.link.name, document=document)
    await connection.execute(
        statement.on_conflict_do_update(index_elements=[link.c.name], set_={"document": document})
    )


async def check_owner(connection: AsyncConnection, run: pb.LinkRun) -> None:
    """Raises `ConcurrentUpdateError` unless the manager was the last to claim the link."""
    query = select(link_run.c.owner).where(link_run.c.name == run.name)
    if not run.owner or await connection.scalar(query) != run.owner:
        raise ConcurrentUpdateError(f"link {run.name!r} is deleted, or another manager runs it")


async def load_promotion(connection: AsyncConnection, name: str) -> pb.Promotion | None:
    """Reads the promotion that is requested, unless it has lapsed."""
    data = await connection.scalar(_PROMOTION, {"name": name})
    return None if data is None else pb.Promotion.FromString(data)


async def list_topics(
    connection: AsyncConnection, link_name: str = ""
) -> dict[str, list[pb.LinkedTopic]]:
    """Returns the linked topics, sorted by name and grouped by the name of their link.

    With `link_name`, it reads only the topics of that link.
    """
    state = topic.c.configs[LINKED].astext
    is_protected = topic.c.configs[PROTECTED].astext != "false"
    query = select(
        topic.c.name,
        topic.c.topic_id,
        state.label("state"),
        _PARTITIONS.label("partitions"),
        is_protected.label("is_protected"),
    ).where(IS_LINKED)
    if link_name and "\0" not in link_name:  # PostgreSQL rejects text that contains NUL.
        query = query.where(func.split_part(state, ",", 1) == link_name)
    found: dict[str, list[pb.LinkedTopic]] = {}
    for row in await Query(_LinkedTopicRow, query.order_by(topic.c.name)).rows(connection):
        if linked := link_of({LINKED: row.state}):
            found.setdefault(linked.link, []).append(
                pb.LinkedTopic(
                    name=row.name,
                    topic_id=str(row.topic_id),
                    source_topic_id=linked.source_topic_id,
                    partitions=row.partitions,
                    sealed=linked.is_sealed,
                    link=linked.link,
                    is_protected=row.is_protected,
                )
            )
    return found


def own_topic(info: TopicInfo, name: str) -> OwnTopic | None:
    """Returns the topic with its link state if it belongs to the link `name`, and otherwise None."""
    linked = link_of(info.configs)
    return OwnTopic(info, linked) if linked and linked.link == name else None
