"""Alters and deletes topics."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.topology import ConfigChange, NewPartitions, TopicResult
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.topic import DISKLESS_ENABLE, DISKLESS_MODE
from aquifer_core.errors import AquiferError
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import require_unambiguous
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.topics.local_retention import read_disk_notices


@dataclass(frozen=True, slots=True, kw_only=True)
class Alteration:
    """The result of `alter_topic`. A step that was not attempted has None.

    Attributes:
        extended: the result of adding partitions.
        configs: the topic's explicit configs afterwards, apart from a number of `omitted_configs`.
    """

    extended: TopicResult | None
    configs: Mapping[str, str] | None = None
    omitted_configs: int = 0
    notices: tuple[str, ...] = ()


async def alter_topic(
    metadata: Metadata,
    name: str,
    topic_id: str | None,
    *,
    changes: Sequence[ConfigChange],
    partitions: int | None,
    validate_only: bool,
) -> Alteration:
    """Increases a topic's partition count to `partitions`, if given, and changes its configs.

    If the increase is refused, the configs stay unchanged. `topic_id` selects the topic if several
    have its name.
    """

    await require_unambiguous(metadata, name, topic_id)
    extended = None
    if partitions is not None:
        if changes and not validate_only:
            # Adding partitions cannot be undone, so validate the settings first.
            await metadata.alter_configs(ConfigResource.TOPIC, name, changes, validate_only=True)
        growth = NewPartitions(name=name, total_count=partitions)
        [extended] = await metadata.create_partitions([growth], validate_only=validate_only)
        is_refused = bool(extended.reason)
        if is_refused or not changes:
            return Alteration(extended=extended)
    try:
        configs = await metadata.alter_configs(
            ConfigResource.TOPIC, name, changes, validate_only=validate_only
        )
    except AquiferError as error:
        if extended is None or validate_only:
            raise
        text = f"the partitions were added, the settings were not changed: {error.message}"
        raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
    notices = await read_disk_notices(metadata, name, configs.values)
    may_start_conversion = any(change.key in (DISKLESS_ENABLE, DISKLESS_MODE) for change in changes)
    if may_start_conversion and not validate_only:
        notices += await _conversion_notices(metadata, name)
    return Alteration(
        extended=extended, configs=configs.values, omitted_configs=configs.omitted, notices=notices
    )


async def _conversion_notices(metadata: Metadata, name: str) -> tuple[str, ...]:
    """Returns a notice if the topic is being converted to a coordinated one, and otherwise none."""
    topics = (await metadata.snapshot()).topics
    if not any(topic.name == name and conversion_of(topic.configs) for topic in topics):
        return ()
    cancel = shell_arguments(name, options="--unset diskless.enable --unset diskless.mode")
    return (
        f"{name} is being converted to a coordinated topic; `aquifer why {shell_arguments(name)}` "
        "shows what is pending. That cannot be undone once it is complete. Until then, "
        f"`aquifer topics alter {cancel}` cancels it.",
    )


async def delete_topics(
    metadata: Metadata, names: Sequence[str], topic_id: str | None
) -> list[TopicResult]:
    """Deletes topics, and returns one result for each name. If any name is ambiguous, nothing is deleted."""
    for name in names:
        await require_unambiguous(metadata, name, topic_id)
    return await metadata.delete_topics(names)
