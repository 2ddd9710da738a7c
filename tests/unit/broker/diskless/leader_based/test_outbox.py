"""Requests between brokers stay below what a broker accepts."""

from aquifer_broker.diskless.leader_based.outbox import Outbox
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import UnavailableError
from fixtures.polling import eventually


async def test_a_long_queue_is_sent_in_several_requests_in_order() -> None:
    sent: list[bytes] = []

    async def send(_broker_id: int, payload: bytes) -> None:
        sent.append(payload)

    outbox = Outbox(send, TaskOwner())
    messages = [bytes([number]) * (1 << 20) for number in range(9)]
    for message in messages:
        outbox.post(2, message)
    await eventually(lambda: sent)
    assert [len(each) >> 20 for each in sent] == [4, 4, 1]
    assert b"".join(sent) == b"".join(messages)


async def test_messages_posted_together_report_one_failure() -> None:
    causes: list[str] = []

    async def send(_broker_id: int, _payload: bytes) -> None:
        raise UnavailableError("no route")

    outbox = Outbox(send, TaskOwner())
    outbox.post_all(2, [bytes(1 << 20)] * 9, causes.append)
    await eventually(lambda: causes)
    assert causes == ["no route"]
