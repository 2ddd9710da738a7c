"""Inter-broker requests that the Kafka protocol lacks.

They use its framing, with API keys far above its own.

Request: kind (int16), header version (int16, 0), correlation id (int32), lengths of client id and
W3C traceparent (int16 each), those two strings, payload. Response: correlation id (int32), Kafka
error code (int16), payload. A changed payload format needs a new kind.
"""

import struct
from enum import IntEnum
from typing import Final

FIRST_KIND: Final = 0x7000
REQUEST_HEADER: Final = struct.Struct(">hhiHH")
RESPONSE_HEADER: Final = struct.Struct(">ih")


class RequestKind(IntEnum):
    """The API keys of inter-broker requests. A number is never reused."""

    INTERRUPT_FETCH = FIRST_KIND
    DESCRIBE_INTENT = FIRST_KIND + 0x01
    PROBE_NEED = FIRST_KIND + 0x02
    FIND_LOCAL_START = FIRST_KIND + 0x03
    COMPARE_USERS = FIRST_KIND + 0x04
    COMMIT_BATCHES = FIRST_KIND + 0x10
    COMMIT_RESULTS = FIRST_KIND + 0x11
    WRITE_MARKERS = FIRST_KIND + 0x20
    VERIFY_TRANSACTION = FIRST_KIND + 0x21
