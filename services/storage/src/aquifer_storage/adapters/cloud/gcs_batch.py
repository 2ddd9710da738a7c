"""Google's batch format, for deletions.

The library numbers no parts, and has no public way to read their responses.
"""

import re
from collections.abc import Iterable
from typing import Final

from aquifer_storage.adapters.cloud.batch_parts import matching_parts

_BOUNDARY: Final = "aquifer_batch"
"""No line of a part begins with two hyphens, so any boundary will do."""
BATCH_TYPE: Final = f"multipart/mixed; boundary={_BOUNDARY}"

_GONE: Final = re.compile(r"HTTP/\S+ (20[04] |404 .*No such object)", re.DOTALL)


def deletions(paths: Iterable[str]) -> bytes:
    """The body that deletes the objects at these encoded paths."""
    parts = (
        f"--{_BOUNDARY}\r\nContent-Type: application/http\r\nContent-ID: <{number}>\r\n\r\n"
        f"DELETE {path} HTTP/1.1\r\n\r\n\r\n"
        for number, path in enumerate(paths)
    )
    return f"{''.join(parts)}--{_BOUNDARY}--\r\n".encode()


def gone(content_type: str, body: bytes) -> set[int]:
    """The positions of the objects that a response reports as deleted or missing."""
    return matching_parts(content_type, body, _GONE)
