"""Records what the source of a link or read replica has said of its topics' protection."""

from collections.abc import Iterable

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.protection import PROTECTED, is_news, protection_of
from sqlalchemy import func, update

from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of, to_uuid
from aquifer_metadata.adapters.postgres.tables import topic


async def record_protection(
    changes: ClusterTransaction, found: Iterable[tuple[TopicInfo, bool | None]]
) -> None:
    """Stores whether the source protects each of some copies, as far as that is news.

    None means that it has not said.
    """
    news = [(info, said) for info, said in found if is_news(protection_of(info.configs), said)]
    for verdict in (False, True):
        if keys := [to_uuid(info.topic_id) for info, said in news if said is verdict]:
            mark = func.jsonb_build_object(PROTECTED, str(verdict).lower())
            statement = update(topic).where(has_id_of(topic.c.topic_id, keys))
            await changes.connection.execute(
                statement.values(configs=topic.c.configs.op("||")(mark))
            )
            changes.topic_ids.update(keys)
