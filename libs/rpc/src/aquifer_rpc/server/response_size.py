"""Keeps responses within the message size, whatever the size of their entries."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf.message import Message

DEFAULT_MESSAGE_BYTES: Final = 4 << 20
"""What a client accepts unless it is configured otherwise."""

_ENTRY_HEADER_BYTES: Final = 6
_LIST_BYTES: Final = DEFAULT_MESSAGE_BYTES - 1024


def first_that_fit[Entry: Message](
    entries: Iterable[Entry], max_bytes: int = _LIST_BYTES
) -> list[Entry]:
    """Returns the leading entries that fit into a response, and at least the first even if it does not.

    Use it for RPCs whose callers ask for the rest later.
    """
    kept: list[Entry] = []
    for entry in entries:
        max_bytes -= entry.ByteSize() + _ENTRY_HEADER_BYTES
        if kept and max_bytes < 0:
            break
        kept.append(entry)
    return kept


def split_page(response: Any, max_bytes: int) -> Iterator[Any]:
    """Yields a stream's response, split into several messages if it exceeds `max_bytes`.

    Only a response whose sole field is a list of messages can be split, and its parts are yielded
    already serialized. Any other response is yielded unchanged.
    """
    fields = response.DESCRIPTOR.fields if isinstance(response, Message) else ()
    is_one_list = len(fields) == 1 and fields[0].is_repeated
    is_list_of_messages = is_one_list and fields[0].message_type is not None
    if not is_list_of_messages:
        yield response
        return
    encoded, name = response.SerializeToString(), fields[0].name
    entries = getattr(response, name)
    if len(encoded) <= max_bytes or len(entries) == 1:
        yield encoded
        return
    del encoded  # Frees the oversized buffer before the halves are serialized.
    middle = len(entries) // 2
    for half in (entries[:middle], entries[middle:]):
        yield from split_page(type(response)(**{name: half}), max_bytes)
