"""Where groups stand in a topic of Apache Kafka."""

from aquifer_admin.apache.asking import connect_to_apache
from aquifer_admin.kafka.groups import read_all_groups
from aquifer_admin.kafka.positions import GroupOffset
from aquifer_admin.services.connection import Session


async def apache_positions(session: Session, topic: str) -> list[GroupOffset]:
    """The offsets of the groups that the cluster at `--bootstrap` lets its user describe."""
    async with connect_to_apache(session, await session.metadata.snapshot()) as cluster:
        groups, _ = await read_all_groups(cluster) if cluster else ([], [])
    return [
        GroupOffset(
            group=group.group_id,
            topic=name,
            partition=number,
            offset=offset,
            is_share=group.kind == "share",
        )
        for group in groups
        for (name, number), offset in sorted(group.offsets.items())
        if name == topic
    ]
