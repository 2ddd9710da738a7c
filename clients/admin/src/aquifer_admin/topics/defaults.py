"""The defaults of topics that the metadata service knows."""

from collections.abc import Mapping

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb

from aquifer_admin.services.metadata import Metadata


async def read_registered_defaults(
    metadata: Metadata, broker_id: int | None
) -> Mapping[str, str] | None:
    """A broker's properties, or without an id the cluster's. None if its release does not report them."""
    answer = await metadata.describe_configs(
        resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER,
        resource_name="" if broker_id is None else str(broker_id),
        accepts_omissions=True,
    )
    return answer.topic_defaults.configs if answer.HasField("topic_defaults") else None
