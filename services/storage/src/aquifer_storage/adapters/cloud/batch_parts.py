"""Reads the multipart response to a batch request of Google or Azure."""

import re
from email import message_from_bytes
from typing import Final

_NUMBER: Final = re.compile(r"(?:<response-)?([0-9]{1,9})>?")
"""Azure repeats a request's Content-ID, and Google puts a prefix before it."""


def matching_parts(content_type: str, body: bytes, wanted: re.Pattern[str]) -> set[int]:
    """Returns the numbers of the requests in a batch whose HTTP response matches `wanted`.

    A part's number comes from its Content-ID, because neither store promises an order.
    """
    response = message_from_bytes(f"Content-Type: {content_type}\r\n\r\n".encode() + body)
    numbers: set[int] = set()
    for part in response.walk():
        content_id = _NUMBER.fullmatch(part.get("Content-ID", ""))
        if content_id and wanted.match(str(part.get_payload())):
            numbers.add(int(content_id[1]))
    return numbers
