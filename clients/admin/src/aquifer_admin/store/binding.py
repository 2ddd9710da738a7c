"""Overrides the checks that tie a cluster to its object store.

The metadata service keeps a binding: the location, such as `s3://BUCKET/PREFIX`, of the store that
it describes. Storage services compare their own location with it.
"""

import asyncio
from dataclasses import dataclass

from aquifer.metadata.v1.remote_store_service_pb2 import DescribeOwnerResponse, StoreBinding
from aquifer_core.errors import AquiferError

from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage
from aquifer_admin.store.locations import choose_location, complete_location


@dataclass(frozen=True, slots=True, kw_only=True)
class Adoption:
    """The result of adopting a store.

    Attributes:
        location: as storage services spell it.
        served: the location of each storage service that answered, by address.
    """

    location: str
    previous_location: str | None
    served: dict[str, str]


async def adopt_store(session: Session, typed: str, *, force: bool = False) -> Adoption:
    """Binds the metadata to another store. It fails if the binding changes meanwhile.

    Args:
        typed: The store's location, as the operator typed it.
        force: Binds it even if the storage services that answer use other stores.

    Raises:
        PreconditionError: `typed` does not clearly name the store of a storage service.
        InvalidRequestError: `typed` is not a location.
    """
    current = await session.metadata.get_store_binding()
    previous = current.binding if current.HasField("binding") else None
    previous_location = previous.location if previous else None
    replicas = session.storage_replicas
    answers = await asyncio.gather(*map(_location_of, replicas))
    locations_by_address = {
        peer.address: answer for peer, answer in zip(replicas, answers, strict=True) if answer
    }
    location = (
        complete_location(typed)
        if force
        else choose_location(typed, locations_by_address, previous_location)
    )
    await session.metadata.put_store_binding(
        binding=StoreBinding(location=location), expected=previous
    )
    return Adoption(
        location=location, previous_location=previous_location, served=locations_by_address
    )


async def _location_of(storage: Storage) -> str:
    """Returns the location of a storage service's store; empty if the service does not answer.

    No answer is usual here, because a service exits at its start if it refuses its store.
    """
    try:
        return (await storage.get_capabilities()).location
    except AquiferError:
        return ""


async def share_store(metadata: Metadata) -> DescribeOwnerResponse:
    """Lets a new cluster start in a store that holds another. Returns the cluster as it was before."""
    owner = await metadata.describe_owner()
    await metadata.admit_new_cluster(cluster_id=owner.cluster_id)
    return owner
