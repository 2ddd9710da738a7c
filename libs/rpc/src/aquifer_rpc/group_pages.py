"""Lists of groups, offsets and transactions, in pages that fit a gRPC message."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from google.protobuf.message import Message

from aquifer_rpc.client.calls import call_unary

if TYPE_CHECKING:
    from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import (
        ClusterMetadataServiceAsyncStub,
    )

PAGE_SIZE: Final = 1_000
"""The most items in a page."""

_PAGE_BYTES: Final = 3 << 20
_FRAMING_BYTES: Final = 5


def pages[Item: Message | str](items: Iterable[Item]) -> Iterator[list[Item]]:
    """Splits items by size into at least one page. An item that exceeds a page gets its own."""
    page: list[Item] = []
    page_bytes = 0
    for item in items:
        size_bytes = _FRAMING_BYTES + (
            item.ByteSize() if isinstance(item, Message) else len(str(item).encode())
        )
        if page and page_bytes + size_bytes > _PAGE_BYTES:
            yield page
            page, page_bytes = [], 0
        page.append(item)
        page_bytes += size_bytes
    yield page


def rows_to_read(page_size: int) -> int | None:
    """How many items a server needs for `first_page`; None for all."""
    return min(page_size, PAGE_SIZE) + 1 if page_size > 0 else None


def first_page[Item: Message | str](
    items: Sequence[Item], page_size: int
) -> tuple[Sequence[Item], bool]:
    """The items of a response, and whether more follow. A page size of 0 asks for all."""
    if page_size <= 0:
        return items, False
    page = next(pages(items[: min(page_size, PAGE_SIZE)]))
    return page, len(page) < len(items)


async def read_pages(
    method: Any, request_after: Callable[[Any], Message], field: str, deadline_s: float | None
) -> list[Any]:
    """All items of a paged RPC. The pages are no snapshot, and each has its own deadline.

    Args:
        method: a stub method on a `Channel`.
        request_after: makes the request for the items after one; it gets None for the first page.
        field: the response's list.
    """
    items: list[Any] = []
    while True:
        request = request_after(items[-1] if items else None)
        response = await call_unary(method, request, deadline_s=deadline_s)
        items += getattr(response, field)
        if not response.has_more:
            return items


async def read_group_ids(
    stub: ClusterMetadataServiceAsyncStub, deadline_s: float | None = None
) -> list[str]:
    """The groups that have offsets, sorted."""
    return await read_pages(
        stub.ListGroups,
        lambda last: pb.ListGroupsRequest(page_size=PAGE_SIZE, after=last),
        "group_ids",
        deadline_s,
    )


async def read_offsets(
    stub: ClusterMetadataServiceAsyncStub,
    group_id: str,
    partitions: Sequence[pb.TopicPartition] = (),
    deadline_s: float | None = None,
) -> list[pb.GroupOffset]:
    """A group's offsets in some partitions, or in all if none is named."""

    async def read(named: Sequence[pb.TopicPartition]) -> list[pb.GroupOffset]:
        return await read_pages(
            stub.FetchOffsets,
            lambda last: pb.FetchOffsetsRequest(
                group_id=group_id,
                partitions=named,
                page_size=PAGE_SIZE,
                after=last and pb.TopicPartition(topic=last.topic, partition=last.partition),
            ),
            "offsets",
            deadline_s,
        )

    offsets: list[pb.GroupOffset] = []
    for start in range(0, len(partitions) or 1, PAGE_SIZE):
        offsets += await read(partitions[start : start + PAGE_SIZE])
    return offsets
