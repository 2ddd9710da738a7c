"""A broker's silence, redirection or unknown fields never pass for the end of a log."""

from datetime import timedelta
from types import SimpleNamespace as Row

import pytest
from aquifer_admin.kafka.cluster import Topic
from aquifer_admin.links.batches import Cursor, keep_to_quotas
from aquifer_client.kafka.reads import KafkaPartition
from aquifer_core.errors import InvalidRequestError, UnavailableError
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.formats.message_shape import readable_response
from aquifer_manager.adapters.links.reader import SourceReader
from aquifer_manager.adapters.links.source import Login, Source, SourceLog
from aquifer_manager.domain.links.configs import LinkedConfigs, SourceConfig
from kio.schema.errors import ErrorCode
from kio.schema.list_groups.v4.response import ListGroupsResponse
from kio.serial import entity_reader

BATCH = encode_batch([Record(offset=0, timestamp_ms=1, key=b"a", value=b"1")])
LEADER, FOLLOWER = ("leader", 1), ("follower", 2)


class Brokers:
    """A partition whose end is offset 1. `serves` says whether a broker returns its record within a wait."""

    timeout_s, cluster_id = 0, "source"

    def __init__(self, serves, *, redirects=False, newest=0, stable=1):
        self.brokers = {1: LEADER, 2: FOLLOWER}
        self._serves, self._redirects, self._newest, self._stable = (
            serves,
            redirects,
            newest,
            stable,
        )

    async def ask(self, address, request, max_wait=None, **_):
        if request == "list_offsets":
            row = Row(partition_index=0, error_code=ErrorCode.none, offset=self._newest)
            return Row(topics=[Row(name="t", partitions=[row])])
        row = Row(
            error_code=ErrorCode.none,
            partition_index=0,
            records=BATCH if self._serves(address, max_wait.total_seconds()) else b"",
            preferred_read_replica=2 if self._redirects and address == LEADER else -1,
            last_stable_offset=self._stable,
            aborted_transactions=(),
        )
        return Row(
            error_code=ErrorCode.none,
            throttle_time=timedelta(),
            responses=[Row(topic_id=None, partitions=[row])],
        )

    async def at_leaders(self, keys, ask):
        return dict.fromkeys(keys, UnavailableError("omitted")) | await ask(LEADER, keys)

    async def offsets(self, keys, *_, **__):
        return dict.fromkeys(keys, self._newest)


async def read_by_link(brokers, **values):
    source = Source(Login({}), [], "source", 1)
    source.ask = brokers.ask
    source.brokers.update(brokers.brokers)
    quota = Row(charge=lambda _: 0, give_back=lambda _: None)
    context = Row(link=Row(max_bytes_per_second=0), quota=quota, broker_bytes=0)
    given = {"cleanup.policy": "compact"} | values
    configs = LinkedConfigs.of(SourceConfig(key, text, True) for key, text in given.items())
    seen = SourceLog(KafkaPartition("t", 0, None, LEADER, 0), 0, 1, 1)
    return bool(await SourceReader(context, source, seen, configs).read(0, 0))


async def read_by_verify(brokers):
    cursor = Cursor(brokers, Topic(name="t", topic_id=None, leaders={0: 1}), 0, is_compacted=True)
    cursor.seek(range(1))
    return bool(await cursor.next())


@pytest.mark.parametrize("read", [read_by_link, read_by_verify])
async def test_only_an_answer_that_the_time_index_confirms_is_a_gap(read):
    def never(*_):
        return False

    assert await read(Brokers(lambda address, _: address == FOLLOWER, redirects=True))
    assert not await read(Brokers(never, newest=-1))
    for silent in (
        Brokers(never),
        Brokers(never, redirects=True),
        Brokers(never, newest=-1, stable=0),
    ):
        with pytest.raises(UnavailableError, match="offset"):
            await read(silent)


async def test_a_slow_read_from_a_bucket_gets_its_time_and_is_no_gap():
    tiered = {"confluent.tier.enable": "true"}

    assert await read_by_link(Brokers(lambda _, wait_s: wait_s >= 20), **tiered)
    with pytest.raises(UnavailableError, match="returns no batch"):
        await read_by_link(Brokers(lambda *_: False, newest=-1), **tiered)


async def test_a_throttled_fetch_is_repeated_and_is_no_omission():
    brokers, answers = Brokers(lambda *_: True), []
    serve = brokers.ask

    async def ask(*arguments, **fields):
        answers.append(answer := await serve(*arguments, **fields))
        if len(answers) < 4:
            answer.throttle_time, answer.responses = timedelta(milliseconds=1), []
        return answer

    brokers.ask = ask
    keep_to_quotas(brokers)

    assert await read_by_verify(brokers)


def test_unknown_fields_and_codes_are_read_and_a_false_length_is_refused():
    throttle, code, no_groups, tagged = bytes(4), (9999).to_bytes(2), b"\x01", b"\x01\x90\x4e\x02ab"

    data = readable_response(ListGroupsResponse, throttle + code + no_groups + tagged, 0, {0})

    assert (
        entity_reader(ListGroupsResponse)(data, 0)[0].error_code is ErrorCode.unknown_server_error
    )
    with pytest.raises(InvalidRequestError, match="declares"):
        readable_response(ListGroupsResponse, bytes(6) + b"\xff\xff\xff\xff\x07\x00", 0, {0})
