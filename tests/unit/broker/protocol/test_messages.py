"""The generated types of requests and responses agree with kio's schemas of every served version."""

import dataclasses
import datetime
import random
import types
import typing
import uuid
from collections.abc import Sequence

import pytest
from aquifer_broker.protocol.entities import description_of
from aquifer_broker.protocol.messages import apis, requests, responses
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_broker.protocol.writer import BufferChain, Encoded, message_bytes
from aquifer_core.ids import KafkaUuid
from fixtures.kio_entities import build, random_value, request_body
from kio.index import load_request_schema, load_response_schema
from kio.schema.errors import ErrorCode

PLAIN = {
    **{name: {int} for name in ("int8", "int16", "uint16", "int32", "int64")},
    "bool": {bool},
    "float64": {float},
    "string": {str},
    "bytes": {bytes},
    "error_code": {ErrorCode},
}
READ = {
    **PLAIN,
    **{name: {datetime.timedelta} for name in ("timedelta_i32", "timedelta_i64")},
    "uuid": {uuid.UUID},
    "records": {bytes},
}
WRITTEN = {
    **PLAIN,
    **{name: {int} for name in ("timedelta_i32", "timedelta_i64", "datetime_i64")},
    "int16": {int, ErrorCode},
    "uuid": {uuid.UUID, KafkaUuid},
    "records": {bytes, bytearray, memoryview, BufferChain},
}
every_api = pytest.mark.parametrize("api", SUPPORTED, ids=lambda api: api.name)


def versions(api):
    return range(SUPPORTED[api].lowest, SUPPORTED[api].highest + 1)


def shape(hint):
    """Whether a hint is nullable and an array, and the types of its values or items."""
    is_union = typing.get_origin(hint) in (typing.Union, types.UnionType)
    parts = set(typing.get_args(hint)) if is_union else {hint}
    values = parts - {types.NoneType, Encoded}
    items = {typing.get_args(v)[0] for v in values if typing.get_origin(v) in (tuple, Sequence)}
    return types.NoneType in parts, bool(items), items or values


def check_request(declared, schema):
    fields = {field.name: field for field in dataclasses.fields(schema)}
    hints = typing.get_type_hints(declared)
    assert fields.keys() <= hints.keys(), declared
    for name, hint in hints.items():
        where = f"{declared.__name__}.{name} in v{schema.__version__}"
        if name not in fields:
            assert hasattr(declared, name), f"{where} needs a default"
            continue
        is_nullable, is_array, ours = shape(hint)
        can_be_null, has_array, theirs = shape(fields[name].type)
        assert is_array == has_array, where
        assert is_nullable or not can_be_null, where
        if kafka_type := fields[name].metadata.get("kafka_type"):
            assert ours == READ[kafka_type], where
        else:
            check_request(*ours, *theirs)


def check_response(typed_dict, schemas):
    hints = typing.get_type_hints(typed_dict)
    names = [{field.name for field in dataclasses.fields(schema)} for schema in schemas]
    fields = [field for schema in schemas for field in dataclasses.fields(schema)]
    # The writer supplies a throttle time.
    assert hints.keys() | {"throttle_time"} == {"throttle_time"}.union(*names), typed_dict
    needed = {field.name for field in fields if field.default is dataclasses.MISSING}
    if not needed <= names[-1]:
        # Later versions have other keys in the place of some, as a topic's id for its name.
        needed = needed.intersection(*names)
    assert needed - {"throttle_time"} == typed_dict.__required_keys__, typed_dict
    for name, hint in hints.items():
        is_nullable, is_array, ours = shape(hint)
        theirs = [(field, *shape(field.type)) for field in fields if field.name == name]
        assert is_nullable == any(accepts_null for _, accepts_null, _, _ in theirs), name
        nested = []
        for field, _, takes_array, items in theirs:
            assert is_array == takes_array, (typed_dict, name)
            if kafka_type := field.metadata.get("kafka_type"):
                assert ours <= WRITTEN[kafka_type], (typed_dict, name)
            else:
                nested.extend(items)
        if nested:
            check_response(*ours, nested)


@every_api
def test_a_request_declares_the_fields_of_every_version(api):
    for version in versions(api):
        schema = load_request_schema(api, version)
        check_request(getattr(requests, schema.__name__), schema)


@every_api
def test_a_response_can_be_written_in_every_version(api):
    schemas = [load_response_schema(api, each) for each in versions(api)]
    check_response(getattr(responses, schemas[0].__name__), schemas)


@every_api
def test_a_request_is_decoded_into_its_declared_class_with_the_values_that_kio_reads(api):
    assert getattr(apis, api.name).key is api
    for version in versions(api):
        schema = load_request_schema(api, version)
        values = random_value(random.Random(schema.__module__), schema)

        body = request_body(api, version, values)

        assert isinstance(body, getattr(requests, schema.__name__))
        assert not hasattr(body, "__dict__")
        assert description_of(body) == description_of(build(schema, values))
        assert message_bytes(schema, description_of(body)) == message_bytes(schema, values)


def test_a_field_that_the_version_lacks_has_kafkas_default():
    partition = {"partition": 0, "fetch_offset": 7, "partition_max_bytes": 1}
    limits = {"max_wait": 0, "min_bytes": 0}

    body = request_body(
        ApiKey.FETCH, 4, {**limits, "topics": [{"topic": "t", "partitions": [partition]}]}
    )

    assert (body.session_id, body.session_epoch, body.rack_id) == (0, -1, "")
    assert body.topics[0].partitions[0].current_leader_epoch == -1
    with pytest.raises(TypeError):
        dataclasses.replace(body, rack_id="a")


@pytest.mark.parametrize(
    ("api", "version", "topic", "key"),
    [
        (ApiKey.METADATA, 9, {"name": ""}, ""),
        (ApiKey.METADATA, 12, {"name": "t", "topic_id": None}, "t"),
        (ApiKey.METADATA, 12, {"name": "t", "topic_id": uuid.UUID(int=7)}, uuid.UUID(int=7)),
        (ApiKey.OFFSET_COMMIT, 10, {"topic_id": None, "partitions": ()}, None),
    ],
)
def test_a_topics_id_takes_precedence_and_a_zero_id_is_no_name(api, version, topic, key):
    values = random_value(random.Random(1), load_request_schema(api, version))
    assert request_body(api, version, {**values, "topics": [topic]}).topics[0].topic_key == key
