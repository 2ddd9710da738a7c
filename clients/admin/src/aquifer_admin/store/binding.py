"""Overrides the checks that tie a cluster to its store."""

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
    """Binds the metadata to a store, unless the binding changes meanwhile.

    Args:
        force: also if the storage services that answer have other stores.

    Raises:
        PreconditionError: `typed` does not clearly name the store of a storage service.
        InvalidRequestError: it is not a location.
    """
    current = await session.metadata.get_store_binding()
    previous = current.binding if current.HasField("binding") else None
    previous_location = previous.location if previous else None
    replicas = session.storage_replicas
    answers = await asyncio.gather(*map(_location_of, replicas))
    served = {peer.address: own for peer, own in zip(replicas, answers, strict=True) if own}
    location = (
        complete_location(typed) if force else choose_location(typed, served, previous_location)
    )
    await session.metadata.put_store_binding(
        binding=StoreBinding(location=location), expected=previous
    )
    return Adoption(location=location, previous_location=previous_location, served=served)


async def _location_of(storage: Storage) -> str:
    """Returns a storage service's location; empty if it does not answer.

    That is usual here, because a service that refuses its store at its start exits.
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
