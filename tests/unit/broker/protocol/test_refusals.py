"""The response to a request past a limit, in the oldest and newest version of every API."""

from aquifer_broker.protocol.codec import decode_response, encode
from aquifer_broker.protocol.refusals import refusal
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from fixtures.api_requests import error_codes
from kio.schema.errors import ErrorCode


def test_a_refusal_is_a_valid_response_with_the_error() -> None:
    with_message = set()
    for api_key, versions in SUPPORTED.items():
        for version in set(versions):
            if (answer := refusal(api_key, version, "the limit")) is not None:
                frame = b"".join(encode(api_key, version, 1, answer))
                response = decode_response(api_key, version, memoryview(frame)[4:])
                assert ErrorCode.invalid_request in error_codes(response), (api_key, version)
                if b"the limit" in frame:
                    with_message.add(api_key)
    assert {ApiKey.CREATE_TOPICS, ApiKey.DESCRIBE_PRODUCERS, ApiKey.SHARE_FETCH} <= with_message


def test_no_response_is_given_that_could_pass_for_success() -> None:
    assert refusal(ApiKey.OFFSET_COMMIT, 9, "the limit") is None
    assert refusal(ApiKey.PRODUCE, 9, "the limit") is None
