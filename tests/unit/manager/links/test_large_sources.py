"""What a link asks of a source with many groups and ACLs, and how it keeps its quota."""

import asyncio
from types import SimpleNamespace as Row

import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.links import LinkPatterns
from aquifer_core.errors import ErrorReason
from aquifer_manager.adapters.links import access as of_access
from aquifer_manager.adapters.links import groups as of_groups
from aquifer_manager.adapters.links.reader import SourceReader
from aquifer_manager.domain.links.pacing import automatic_delay_ms
from aquifer_manager.domain.quota import ByteQuota
from fixtures.broker.logs import ManualClock
from kio.schema.errors import ErrorCode

OK = ErrorCode.none
COPIES = {"t": Row(topic_id="id", written_ms=-(10**9))}


class LargeSource:
    """Each group has one offset, in the topic that `topics` gives it."""

    def __init__(self):
        self.brokers = {1: ("broker", 9092)}
        self.topics, self.principals, self.fetched, self.acl_listings = {}, [], [], 0
        self.named, self.has_transaction = [], True

    async def ask(self, _address, request, groups=(), principal_filter=None, **_):
        if request == "list_groups":
            listed = [
                Row(group_id=name, protocol_type="consumer", group_state="Empty")
                for name in self.topics
            ]
            return Row(error_code=OK, groups=listed)
        if request == "offset_fetch":
            groups = [group for group in groups if group["group_id"] in self.topics]
            self.fetched += [group["group_id"] for group in groups]
            self.named += [
                (group["group_id"], number)
                for group in groups
                for topic in group["topics"] or ()
                for number in topic["partition_indexes"]
            ]
            return Row(groups=[self._group(group["group_id"]) for group in groups])
        self.acl_listings += request == "describe_acls" and principal_filter is None
        acls = [
            Row(principal=name, host="*", operation=3, permission_type=3)
            for name in self.principals
        ]
        resources = [Row(resource_type=3, resource_name="g", pattern_type=3, acls=acls)]
        return Row(error_code=OK, resources=resources, entries=(), results=())

    async def may_have_transaction(self):
        return self.has_transaction

    async def confirm(self, _address):
        pass

    def _group(self, name):
        offset = Row(
            error_code=OK,
            partition_index=0,
            committed_offset=5,
            committed_leader_epoch=0,
            metadata="",
        )
        topic = Row(name=self.topics[name], partitions=[offset])
        return Row(group_id=name, error_code=OK, topics=[topic])


class RecordingService(MetadataServiceClient):
    """Notes the requests in `sent`, and gives empty responses."""

    def __init__(self):
        super().__init__(None)
        self.sent = []

    async def send_unary(self, method, request, _options):
        self.sent.append(request)
        return method.decode(b"")

    async def send_stream(self, method, _request, _options):
        yield method.decode(b"")


@pytest.fixture
def context():
    """`service.sent` has the requests to the metadata service."""
    return Row(
        run=pb.LinkRun(name="old"),
        link=pb.Link(),
        patterns=LinkPatterns("t"),
        clock=ManualClock(),
        service=RecordingService(),
        enforces_acls=False,
        guards_protected=False,
        broker_bytes=0,
    )


async def test_groups_of_other_topics_are_read_in_turns_and_all_before_a_promotion(context):
    source, groups = LargeSource(), of_groups.GroupOffsets(context)
    source.topics = {f"g{number}": "other" for number in range(4_500)} | {"ours": "t"}

    async def copied(*, is_last=False):
        source.fetched, context.service.sent = [], []
        await groups.read(source, COPIES, promoting={"t": 1} if is_last else {}, everything=False)
        await groups.store({"t": "id"}, (), everything=False)
        return [row.group_id for request in context.service.sent for row in request.offsets]

    assert await copied() == ["ours"]
    source.topics["g7"], later = "t", []
    for _ in range(5):
        later += await copied()
        assert "ours" in source.fetched
        assert len(source.fetched) < 1_500
    assert later == ["g7"]

    source.topics["g8"] = "t"
    assert await copied(is_last=True) == ["g8"]
    assert set(source.fetched) == set(source.topics)


@pytest.mark.parametrize(("others", "unasked"), [(49, []), (51, ["g49", "g50"])])
async def test_every_missing_offset_is_asked_for_or_holds_up_the_promotion(
    context, others, unasked
):
    source, groups = LargeSource(), of_groups.GroupOffsets(context)
    source.topics = {f"g{number:02}": "other" for number in range(others)} | {"ours": "t"}

    await groups.read(source, COPIES, promoting={"t": 2_000}, everything=False)

    complete = {
        (name, number) for name in source.topics.keys() - unasked for number in range(2_000)
    }
    assert complete - set(source.named) == {("ours", 0)}
    named = [(item.kind, item.text.partition(": ")[2]) for item in groups.items(COPIES)]
    assert named == [("groups", ", ".join(unasked))] * bool(unasked)


async def test_without_an_open_transaction_no_missing_offset_is_asked_for(context):
    source, groups = LargeSource(), of_groups.GroupOffsets(context)
    source.topics, source.has_transaction = {f"g{number}": "t" for number in range(200)}, False

    await groups.read(source, COPIES, promoting={"t": 2_000}, everything=False)

    assert (source.named, groups.items(COPIES)) == ([], [])


async def test_acls_fit_their_messages_and_one_change_sends_one_of_them(context):
    source, access = LargeSource(), of_access.Access(context)
    source.principals = [f"User:{number:01000}" for number in range(5_000)]
    await access.copy(source, bool, (), anyway=False)
    assert sum(len(request.acls) for request in context.service.sent) == 5_000
    assert max(request.ByteSize() for request in context.service.sent) < 2 << 20

    context.service.sent = []
    source.principals.pop()
    await context.clock.sleep(5)
    await access.copy(source, bool, (), anyway=False)
    assert source.acl_listings == 1
    await context.clock.sleep(30)
    await access.copy(source, bool, (), anyway=False)
    assert len(context.service.sent) == 1


@pytest.mark.parametrize("rate", [100_000, 10_000_000])
async def test_many_readers_together_keep_the_quota_from_their_first_read(context, rate):
    clock, wakeups, read_bytes = context.clock, [], 0
    began_s = clock.monotonic_s()

    async def sleep(seconds):
        wakeups.append((clock.now + int(seconds * 1000) + 1, woken := asyncio.Event()))
        await woken.wait()

    async def fetch(_partition, _offset, max_bytes, **_):
        nonlocal read_bytes
        read_bytes += max_bytes
        assert read_bytes <= rate * (clock.monotonic_s() - began_s + 1.1)
        return bytes(max_bytes)

    async def read():
        reader = SourceReader(
            context, Row(fetch=fetch), Row(partition=None, stable=1), Row(is_tiered=False)
        )
        for _ in range(10):
            await reader.read_once(0, 0, 1)

    clock.sleep, context.link.max_bytes_per_second = sleep, rate
    context.quota = ByteQuota(rate, reason=ErrorReason.COPY_QUOTA, clock=clock)
    readers = asyncio.gather(*(read() for _ in range(16)))
    while not readers.done():
        await asyncio.sleep(0)
        if wakeups:
            wakeups.sort(key=lambda wakeup: wakeup[0])
            clock.now, woken = wakeups.pop(0)
            woken.set()
    await readers
    assert read_bytes >= rate * (clock.monotonic_s() - began_s)


def test_the_delay_keeps_small_segments_at_five_a_second():
    delays = [automatic_delay_ms(count) for count in (0, 100, 1_000, 100_000)]
    assert delays == [30_000, 30_000, 200_000, 600_000]
