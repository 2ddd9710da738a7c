"""The direct writer produces the same bytes as kio."""

import io
import random

import pytest
from aquifer_broker.protocol.entities import Sparse
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_broker.protocol.writer import Output, message_bytes, message_writer
from fixtures.kio_entities import build, random_value
from kio.index import load_request_schema, load_response_schema
from kio.schema.errors import ErrorCode
from kio.serial import entity_writer


@pytest.mark.parametrize("load", [load_request_schema, load_response_schema])
def test_random_messages_of_the_oldest_and_newest_versions(load):
    for body in (load(api, version) for api in SUPPORTED for version in SUPPORTED[api]):
        rng = random.Random(body.__module__)
        for schema in [body.__header_schema__, *[body] * 12]:
            values, expected, out = random_value(rng, schema), io.BytesIO(), Output()
            entity_writer(schema)(expected, build(schema, values))
            message_writer(schema)(out, values)
            assert b"".join(out.buffers) == expected.getvalue(), schema


def thinned(rng, value):
    """A description in which some mappings are sparse, and lack some of their fields."""
    if isinstance(value, list):
        return [thinned(rng, each) for each in value]
    if not isinstance(value, dict):
        return value
    fields = {name: thinned(rng, each) for name, each in value.items()}
    if rng.random() < 0.3:
        return fields
    return Sparse({k: v for k, v in fields.items() if rng.random() < 0.5})


def test_sparse_responses_of_every_version():
    for api, (lowest, highest) in SUPPORTED.items():
        for schema in (load_response_schema(api, each) for each in range(lowest, highest + 1)):
            rng = random.Random(schema.__module__)
            for values in [Sparse(), *(thinned(rng, random_value(rng, schema)) for _ in range(8))]:
                expected = io.BytesIO()
                entity_writer(schema)(expected, build(schema, values))
                assert message_bytes(schema, values) == expected.getvalue(), schema


def test_missing_and_unknown_fields_are_errors():
    write = message_writer(load_response_schema(ApiKey.HEARTBEAT, 1))
    with pytest.raises(TypeError, match="error_code"):
        write(Output(), {})
    with pytest.raises(KeyError, match="eror_code"):
        write(Output(), {"eror_code": ErrorCode.none})
