"""Builds the topics and partitions of a Fetch response to a consumer.

A fetch session has one *entry* for each partition, which holds that partition's last read. As in
KIP-227, a *full* response lists all partitions, and an *incremental* one only those with news.
"""

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.handlers.fetch.session import PAUSE_EVERY, FetchSession, SessionEntry
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.fetch import topic_response
from aquifer_broker.protocol.messages.requests import FetchRequest
from aquifer_broker.protocol.messages.responses import FetchableTopicResponse, FetchPartitionData
from aquifer_broker.protocol.pacing import Pace

_KEY: Final = attrgetter("key")


def watermarks_of(read: PartitionRead) -> tuple[int, int] | None:
    """Returns a read's high watermark and log start, or None after an error.

    None differs from any later value, so the end of an error is reported as news too.
    """
    if read.error or read.offsets is None:
        return None
    return read.offsets.high_watermark, read.offsets.log_start_offset


async def session_topics(
    session: FetchSession, last_pass: Sequence[SessionEntry], pace: Pace
) -> list[FetchableTopicResponse]:
    """Returns the topics of a response: all partitions if it is full, and else those with news.

    A partition has *news* if it has records, an error, a redirection or new watermarks. `last_pass`
    has the entries that were just read.
    """
    if not session.is_full:
        session.answered = [entry for entry in last_pass if _has_news(entry)]
    topics, count = [], 0
    to_report = session.entries() if session.is_full else session.answered
    for key, entries in groupby(to_report, _KEY):
        partitions = []
        for entry in entries:
            partitions.append(entry.answer or _answer(session, entry))
            count += 1
            if count % PAUSE_EVERY == 0:
                await pace.pause()
        topics.append(topic_response(key, partitions))
    # Drop the reads that the next fetch cannot continue, which have no `end_offset`.
    for entry in last_pass:
        if entry.read is not None and entry.read.end_offset < 0:
            entry.read = None
    return topics


async def refused_topics(
    call: Call[FetchRequest], error: ErrorCode
) -> list[FetchableTopicResponse]:
    """All partitions of a request with one error."""
    topics = []
    for topic in call.body.topics:
        failed = await call.pace.map(
            lambda named: _failed(named.partition, error), topic.partitions
        )
        topics.append(topic_response(topic.topic_key, failed))
        await call.pace.pause()
    return topics


def _has_news(entry: SessionEntry) -> bool:
    read = entry.read
    assert read is not None
    return bool(read.records) or read.ends_the_wait or entry.sent != watermarks_of(read)


def _answer(session: FetchSession, entry: SessionEntry) -> FetchPartitionData:
    """Returns an entry's part of the response, and notes the watermarks as sent."""
    read = entry.read
    assert read is not None
    answer, entry.sent = _partition(read), watermarks_of(read)
    if read.is_idle and not session.id:
        # Without a session id every fetch is full, so the next one can reuse this empty answer.
        entry.answer = answer
    elif (read.records or read.remote is not None) and not session.is_full:
        # This partition has used space in the response, so the next fetch reads the others first.
        # A remote read uses its space even if it fails.
        session.move_to_end(entry)
    return answer


def _failed(partition: int, error: ErrorCode) -> FetchPartitionData:
    return {
        "partition_index": partition,
        "error_code": error,
        "high_watermark": -1,
        "last_stable_offset": -1,
        "log_start_offset": -1,
        "aborted_transactions": None,
        "records": b"",
    }


def _partition(read: PartitionRead) -> FetchPartitionData:
    """Returns the response fields of one partition from its read."""
    if (offsets := read.offsets) is None:
        return _failed(read.target.partition, read.error)
    answer: FetchPartitionData = {
        "partition_index": read.target.partition,
        "error_code": read.error,
        "high_watermark": offsets.high_watermark,
        "last_stable_offset": offsets.last_stable_offset,
        "log_start_offset": offsets.log_start_offset,
        "aborted_transactions": None,
        "records": read.records,
    }
    if read.aborted is not None:
        answer["aborted_transactions"] = [
            {"producer_id": aborted.producer_id, "first_offset": aborted.first_offset}
            for aborted in read.aborted
        ]
    if read.preferred_replica is not None:
        answer["preferred_read_replica"] = read.preferred_replica
    if read.diverging is not None:
        epoch, end_offset = read.diverging
        answer["diverging_epoch"] = {"epoch": epoch, "end_offset": end_offset}
    return answer
