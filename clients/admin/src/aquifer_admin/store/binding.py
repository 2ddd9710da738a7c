"""Overrides the checks that tie a cluster to its store."""

from aquifer.metadata.v1.remote_store_service_pb2 import DescribeOwnerResponse, StoreBinding

from aquifer_admin.services.metadata import Metadata


async def adopt_store(metadata: Metadata, location: str) -> StoreBinding | None:
    """Binds the metadata to a store, unless the binding changes meanwhile. Returns the previous one."""
    current = await metadata.get_store_binding()
    previous = current.binding if current.HasField("binding") else None
    await metadata.put_store_binding(binding=StoreBinding(location=location), expected=previous)
    return previous


async def share_store(metadata: Metadata) -> DescribeOwnerResponse:
    """Lets a new cluster start in a store that holds another. Returns the cluster as it was before."""
    owner = await metadata.describe_owner()
    await metadata.admit_new_cluster(cluster_id=owner.cluster_id)
    return owner
