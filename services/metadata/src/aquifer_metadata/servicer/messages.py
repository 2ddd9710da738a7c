"""Helpers for the messages of several servicers."""

from collections.abc import AsyncIterable, AsyncIterator
from typing import Final, TypeVar

from aquifer.metadata.v1.cluster_metadata_service_pb2 import GroupCoordinator
from aquifer_core.cluster_metadata.topology import Coordination

_PAGE_SIZE: Final = 500
_Item = TypeVar("_Item")


async def in_pages(items: AsyncIterable[_Item]) -> AsyncIterator[list[_Item]]:
    """Yields a listing in pages of the size that the .proto file specifies. No page is empty."""
    page: list[_Item] = []
    async for item in items:
        page.append(item)
        if len(page) == _PAGE_SIZE:
            yield page
            page = []
    if page:
        yield page


def coordination_of(message: GroupCoordinator) -> Coordination:
    """Converts the identity by which a group or transaction coordinator's write is fenced."""
    return Coordination(
        broker_id=message.broker_id,
        broker_epoch=message.broker_epoch,
        cluster_version=message.cluster_version,
    )
