"""Records which linked topics are protected.

A *copy* is a linked topic. It is *protected* if the source restricts access to it with ACLs, and
its config `PROTECTED` says whether that is so.
"""

from collections.abc import Mapping
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.links import ACLS
from aquifer_core.config.linked import LINKED
from aquifer_core.config.protection import PROTECTED
from aquifer_core.errors import PreconditionError
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.level import cluster_level
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of, has_text_of, load_topics
from aquifer_metadata.adapters.postgres.links.rows import own_topic
from aquifer_metadata.adapters.postgres.read_replica.protection import record_protection
from aquifer_metadata.adapters.postgres.tables import topic

OPEN_COPIES: Final = text(f"""
SELECT topic_id FROM topic t JOIN link l ON l.name = split_part(configs ->> '{LINKED}', ',', 1)
WHERE configs ? '{LINKED}' AND NOT configs ? '{PROTECTED}'
  AND NOT document -> 'link' ? 'key_id' AND NOT coalesce(document -> 'link' -> 'skipped' ? '{ACLS}', false)
  AND NOT document ? 'acls'
""")
"""Stored by 0.7.0: copies without a mark, which count as unprotected even if their source is gone.

Their link has read them without a login, and has copied no ACL.
"""


async def protect_copies(
    changes: ClusterTransaction, stored: pb.StoredLink, is_protected: Mapping[str, bool]
) -> None:
    """Records whether the source protects each topic, for the names that are copies of this link."""
    if names := [name for name in is_protected if "\0" not in name]:
        found = await load_topics(changes.connection, has_text_of(topic.c.name, names))
        own = (info for info in found if own_topic(info, stored.link.name))
        await record_protection(changes, ((info, is_protected[info.name]) for info in own))


async def release_open_copies(changes: ClusterTransaction) -> None:
    """Records that `OPEN_COPIES` are not protected. Their manager corrects that if it finds ACLs."""
    if keys := list(await changes.connection.scalars(OPEN_COPIES)):
        found = await load_topics(changes.connection, has_id_of(topic.c.topic_id, keys))
        await record_protection(changes, ((info, False) for info in found))


async def check_brokers_protect(connection: AsyncConnection) -> None:
    """Raises `PreconditionError` while a broker may serve a protected topic to everyone."""
    if not (await cluster_level(connection)).protects_copies:
        raise PreconditionError(
            "the source protects it with ACLs, which needs a higher cluster level; upgrade the "
            "processes that `aquifer status` names"
        )
