"""The decoder of Kafka requests, for every API and version.

Invariant: a frame is decoded as the API and version that it names, or raises `MalformedRequestError`.
"""

import io
import struct
import uuid

from aquifer_broker.protocol.codec import MalformedRequestError, decode
from aquifer_broker.protocol.versions import SUPPORTED
from fixtures.api_requests import values_of
from fixtures.kafka_wire import entity
from kio.index import load_request_schema
from kio.serial import entity_writer

MEMORY_BYTES = 8 << 20


def seeds():
    for api_key, versions in SUPPORTED.items():
        for version in range(versions.lowest, versions.highest + 1):
            schema = load_request_schema(api_key, version)
            body = io.BytesIO()
            entity_writer(schema)(body, entity(schema, values_of(api_key, uuid.UUID(int=1))))
            header = struct.pack(">hhih", api_key, version, 7, 1) + b"c"
            for tags in (b"\0", b"\1\x21\1x") if schema.__flexible__ else (b"",):
                yield header + tags + body.getvalue()


def check(data):
    try:
        request = decode(memoryview(data))
    except MalformedRequestError:
        return False
    named = (request.api_key, request.api_version, request.correlation_id)
    assert named == struct.unpack_from(">hhi", data)
    return True
