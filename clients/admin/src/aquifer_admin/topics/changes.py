"""Alters and deletes topics."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.topic import DISKLESS_MODE
from aquifer_core.errors import AquiferError
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import require_unambiguous
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.topics.local_retention import read_disk_notices


@dataclass(frozen=True, slots=True, kw_only=True)
class Alteration:
    """The outcomes of adding partitions and of changing settings; None for what was not attempted."""

    extended: pb.TopicResult | None
    settings: pb.AlterConfigsResponse | None = None
    notices: tuple[str, ...] = ()


async def alter_topic(
    metadata: Metadata,
    name: str,
    topic_id: str | None,
    *,
    changes: Sequence[pb.ConfigChange],
    partitions: int | None,
    validate_only: bool,
) -> Alteration:
    """Grows a topic to `partitions`, and unless that is refused applies the changes."""

    async def configure(*, validate_only: bool) -> pb.AlterConfigsResponse:
        return await metadata.alter_configs(
            resource_type=pb.CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=name,
            changes=changes,
            validate_only=validate_only,
        )

    await require_unambiguous(metadata, name, topic_id)
    extended = None
    if partitions is not None:
        if changes and not validate_only:
            # Adding partitions cannot be undone, so validate the settings first.
            await configure(validate_only=True)
        more = pb.NewPartitions(name=name, total_count=partitions)
        answer = await metadata.create_partitions(topics=[more], validate_only=validate_only)
        [extended] = answer.results
        if extended.error_reason or not changes:
            return Alteration(extended=extended)
    try:
        settings = await configure(validate_only=validate_only)
    except AquiferError as error:
        if extended is None or validate_only:
            raise
        text = f"the partitions were added, the settings were not changed: {error.message}"
        raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
    notices = await read_disk_notices(metadata, name, settings.configs)
    if not validate_only and any(change.key == DISKLESS_MODE for change in changes):
        notices += await _conversion_notices(metadata, name)
    return Alteration(extended=extended, settings=settings, notices=notices)


async def _conversion_notices(metadata: Metadata, name: str) -> tuple[str, ...]:
    topics = (await metadata.snapshot()).topics
    if not any(topic.name == name and conversion_of(topic.configs) for topic in topics):
        return ()
    return (
        f"{name} is being converted; `aquifer why {shell_arguments(name)}` shows what is pending.",
    )


async def delete_topics(
    metadata: Metadata, names: Sequence[str], topic_id: str | None
) -> list[pb.TopicResult]:
    """One result for each name. An ambiguous name deletes nothing."""
    for name in names:
        await require_unambiguous(metadata, name, topic_id)
    return list((await metadata.delete_topics(names=names)).results)
