"""The `min.insync.replicas` that a topic has on any of the brokers."""

from collections.abc import Mapping

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.metadata import Metadata

_KEY = "min.insync.replicas"


async def read_min_insync_replicas(
    metadata: Metadata, snapshot: pb.ClusterSnapshot, topic: pb.Topic, factor: int
) -> int:
    """The topic's own value, or else the highest default of a broker with a disk.

    Raises:
        PreconditionError: a default is unknown, and `factor` is lower than the topic's.
    """
    if (own := _value(topic.configs)) is not None:
        return own
    ids = [
        broker.broker_id for broker in snapshot.brokers if STATELESS_FEATURE not in broker.features
    ]
    defaults = await in_parallel(_default_of(metadata, snapshot, broker_id) for broker_id in ids)
    unknown = [broker_id for broker_id, value in zip(ids, defaults, strict=True) if value is None]
    if unknown and any(factor < len(partition.replicas) for partition in topic.partitions):
        raise PreconditionError(
            f"topic {topic.name!r} has the default {_KEY} of brokers {unknown}, which they or the"
            " metadata service are too old to report; upgrade them, or first run"
            f" `aquifer topics alter {shell_arguments(topic.name, options=f'--set {_KEY}=N')}`",
            reason=ErrorReason.INVALID_REPLICATION_FACTOR,
        )
    return max(filter(None, defaults), default=1)


async def _default_of(
    metadata: Metadata, snapshot: pb.ClusterSnapshot, broker_id: int
) -> int | None:
    for name in (str(broker_id), ""):
        dynamic = snapshot.broker_configs.get(name)
        if dynamic is not None and (value := _value(dynamic.configs)) is not None:
            return value
    answer = await metadata.describe_configs(
        resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER,
        resource_name=str(broker_id),
        accepts_omissions=True,
    )
    if not answer.HasField("topic_defaults"):
        return None
    return _value(answer.topic_defaults.configs) or int(TOPIC_DEFINITIONS[_KEY].default)


def _value(configs: Mapping[str, str]) -> int | None:
    return int(TOPIC_DEFINITIONS[_KEY].parse(configs[_KEY])) if _KEY in configs else None
