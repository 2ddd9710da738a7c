"""The `min.insync.replicas` that a topic has on any of the brokers."""

from collections.abc import Mapping

from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.metadata import Metadata, Snapshot

_KEY = "min.insync.replicas"


async def read_min_insync_replicas(
    metadata: Metadata, snapshot: Snapshot, topic: TopicInfo, factor: int
) -> int:
    """Returns the topic's own value, or else the highest default among the brokers with a disk.

    `factor` is the replication factor that the topic is about to get.

    Raises:
        PreconditionError: A broker's default is unknown, and `factor` would remove replicas.
    """
    if (own := _value(topic.configs)) is not None:
        return own
    ids = [broker.broker_id for broker in snapshot.brokers if not broker.is_stateless]
    defaults = await in_parallel(_default_of(metadata, snapshot, broker_id) for broker_id in ids)
    unknown = [broker_id for broker_id, value in zip(ids, defaults, strict=True) if value is None]
    if unknown and any(factor < len(partition.replicas) for partition in topic.partitions):
        raise PreconditionError(
            f"topic {topic.name!r} has the default {_KEY} of brokers {unknown}, which they have"
            " not reported; start them, or first run"
            f" `aquifer topics alter {shell_arguments(topic.name, options=f'--set {_KEY}=N')}`",
            reason=ErrorReason.INVALID_REPLICATION_FACTOR,
        )
    return max(filter(None, defaults), default=1)


async def _default_of(metadata: Metadata, snapshot: Snapshot, broker_id: int) -> int | None:
    """Returns a broker's default `min.insync.replicas`, or None if it has not reported its defaults.

    The broker's dynamic config comes first, then the cluster-wide one, whose name is empty.
    """
    for name in (str(broker_id), ""):
        if (value := _value(snapshot.broker_configs.get(name, {}))) is not None:
            return value
    # Stored by 0.1.0: the registration of a broker without its defaults, until that broker starts again.
    configs = await metadata.describe_configs(ConfigResource.BROKER, str(broker_id))
    if (defaults := configs.topic_defaults) is None:
        return None
    return _value(defaults) or int(TOPIC_DEFINITIONS[_KEY].default)


def _value(configs: Mapping[str, str]) -> int | None:
    return int(TOPIC_DEFINITIONS[_KEY].parse(configs[_KEY])) if _KEY in configs else None
