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
    """Stores, in each copied topic's configs, whether the source protects the topic with ACLs.

    `found` pairs each topic with the source's answer, which is None if the source has not said.
    Only changes are written, and a topic never loses its protection.
    """
    changed = [
        (info, answer) for info, answer in found if is_news(protection_of(info.configs), answer)
    ]
    # One statement updates all the unprotected topics, and another all the protected ones.
    for is_protected in (False, True):
        if keys := [to_uuid(info.topic_id) for info, answer in changed if answer is is_protected]:
            config_entry = func.jsonb_build_object(PROTECTED, str(is_protected).lower())
            statement = update(topic).where(has_id_of(topic.c.topic_id, keys))
            await changes.connection.execute(
                statement.values(configs=topic.c.configs.op("||")(config_entry))
            )
            changes.topic_ids.update(keys)
