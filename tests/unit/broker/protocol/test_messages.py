"""The static types of requests and responses agree with kio's schemas of every served version."""

import dataclasses
import datetime
import types
import typing
import uuid
from collections.abc import Sequence

import pytest
from aquifer_broker.protocol.messages import fetch, list_offsets, produce
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_broker.protocol.writer import BufferChain
from kio.index import load_request_schema, load_response_schema
from kio.schema.errors import ErrorCode

MESSAGES = {
    ApiKey.PRODUCE: (produce.ProduceRequest, produce.ProduceResponse),
    ApiKey.FETCH: (fetch.FetchRequest, fetch.FetchResponse),
    ApiKey.LIST_OFFSETS: (list_offsets.ListOffsetsRequest, list_offsets.ListOffsetsResponse),
}
PLAIN = {
    **{f"int{bits}": {int} for bits in (8, 16, 32, 64)},
    "string": {str},
    "uuid": {uuid.UUID},
    "error_code": {ErrorCode},
}
READ = {**PLAIN, "timedelta_i32": {datetime.timedelta}, "records": {bytes}}
WRITTEN = {
    **PLAIN,
    "timedelta_i32": {int},
    "datetime_i64": {int},
    "records": {bytes, bytearray, memoryview, BufferChain},
}
TOPIC_KEYS = {"name", "topic", "topic_id"}


def versions(api):
    return range(SUPPORTED[api].lowest, SUPPORTED[api].highest + 1)


def shape(hint):
    """Whether a hint is nullable and an array, and the types of its values or items."""
    is_union = typing.get_origin(hint) in (typing.Union, types.UnionType)
    parts = set(typing.get_args(hint)) if is_union else {hint}
    values = parts - {types.NoneType}
    items = {typing.get_args(v)[0] for v in values if typing.get_origin(v) in (tuple, Sequence)}
    return types.NoneType in parts, bool(items), items or values


def check_request(protocol, schema):
    fields = {field.name: field for field in dataclasses.fields(schema)}
    for name, annotation in typing.get_type_hints(protocol, include_extras=True).items():
        where = f"{schema.__name__}.{name}"
        hint, when = annotation, 0
        if typing.get_origin(annotation) is typing.Annotated:
            hint, when = typing.get_args(annotation)
        version = schema.__version__
        assert (name in fields) == (version in when if type(when) is range else version >= when), (
            where
        )
        if name in fields:
            *form, ours = shape(hint)
            *kio_form, theirs = shape(fields[name].type)
            assert form == kio_form, where
            if kafka_type := fields[name].metadata.get("kafka_type"):
                assert ours == READ[kafka_type], where
            else:
                check_request(*ours, *theirs)


def check_response(typed_dict, schemas):
    hints = typing.get_type_hints(typed_dict)
    fields = [field for schema in schemas for field in dataclasses.fields(schema)]
    assert hints.keys() <= {field.name for field in fields}, typed_dict
    needed = {field.name for field in fields if field.default is dataclasses.MISSING}
    # The writer supplies a throttle time, and each version has only one of the topic keys.
    optional = {"throttle_time", *(TOPIC_KEYS & hints.keys())}
    assert needed - optional <= typed_dict.__required_keys__, typed_dict
    for name, hint in hints.items():
        is_nullable, is_array, ours = shape(hint)
        nested = []
        for field in (each for each in fields if each.name == name):
            accepts_null, takes_array, theirs = shape(field.type)
            assert is_array == takes_array, (typed_dict, name)
            assert accepts_null or not is_nullable, (typed_dict, name)
            if kafka_type := field.metadata.get("kafka_type"):
                assert ours <= WRITTEN[kafka_type], (typed_dict, name)
            else:
                nested.extend(theirs)
        if nested:
            check_response(*ours, nested)


@pytest.mark.parametrize("api", MESSAGES, ids=lambda api: api.name)
def test_a_request_has_each_field_in_exactly_the_declared_versions(api):
    for version in versions(api):
        check_request(MESSAGES[api][0], load_request_schema(api, version))


@pytest.mark.parametrize("api", MESSAGES, ids=lambda api: api.name)
def test_a_response_can_be_written_in_every_version(api):
    check_response(MESSAGES[api][1], [load_response_schema(api, each) for each in versions(api)])
