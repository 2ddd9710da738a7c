"""Kafka Streams with exactly_once_v2, a windowed join and RocksDB, on stateless brokers."""

from collections import Counter
from contextlib import closing

import pytest
from fixtures.apache_kafka.linking import Move
from fixtures.applications.processes import SOURCES, java_application
from fixtures.applications.traffic import Feed, Topics, key_of

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

LATE_ORDERS = {f"late {number}": key_of(number) for number in range(50)}
"""The customers of the orders that the first instance reads, and that are paid only after its end."""


async def test_joins_and_counts_are_exact_across_replaced_brokers_and_lost_state(
    streams_java, stateless_stack, application_topics, tmp_path
):
    stack, topics = stateless_stack, application_topics
    await topics.create("orders", "payments", "paid", "totals")
    command = (*streams_java, SOURCES / "StreamsJoin.java", stack.bootstrap)
    paid_late = {}

    async def order_and_pay(number):
        topics.send("orders", key_of(number), number)
        topics.send("payments", number, "1.00")

    def paid_orders(count):
        return {str(number): key_of(number) for number in range(1, count + 1)} | paid_late

    def totals():
        return {customer: int(counts[-1]) for customer, counts in topics.seen("totals").items()}

    def has_results(count):
        orders = paid_orders(count)
        is_joined = topics.seen("paid").keys() >= orders.keys()
        return is_joined and Counter(totals()) >= Counter(orders.values())

    for order, customer in LATE_ORDERS.items():
        topics.send("orders", customer, order)
    async with Feed(order_and_pay, has_results) as feed:
        async with java_application(stack, "streams", *command, tmp_path / "state") as first:
            await feed.replace_each_broker(stack, first)
        assert any((tmp_path / "state").glob("shop/*/rocksdb/*/CURRENT"))
        await stack.replace_brokers(*stack.brokers, kill=True)

        for order in LATE_ORDERS:
            topics.send("payments", order, "1.00")
        paid_late.update(LATE_ORDERS)
        async with java_application(stack, "streams-new", *command, tmp_path / "empty") as second:
            await feed.finish(second)
            orders = paid_orders(feed.sent)
            assert await topics.read("paid") == {order: [buyer] for order, buyer in orders.items()}
            for counts in (await topics.read("totals")).values():
                assert counts == sorted(set(counts), key=int)
            assert totals() == Counter(orders.values())


async def test_the_state_moves_from_apache_kafka(streams_java, beside_kafka, tmp_path):
    """The orders that are paid after the move are only in the join's changelog, and the counts only in theirs."""
    stack, move = beside_kafka.stack, Move(beside_kafka.stack)
    program = (*streams_java, SOURCES / "StreamsJoin.java")
    orders = list(LATE_ORDERS)

    async def pay(topics, name, bootstrap, paid):
        expected = Counter(LATE_ORDERS[order] for order in orders[: paid.stop])

        async def is_counted():
            return {
                customer: int(counts[-1]) for customer, counts in topics.seen("totals").items()
            } == expected

        for order in orders[paid]:
            topics.send("payments", order, "1.00")
        async with java_application(stack, name, *program, bootstrap, tmp_path / name) as streams:
            await streams.until(is_counted)

    with closing(Topics(move.source)) as topics:
        await topics.create("orders", "payments", "paid", "totals")
        await move.create("--delay=1s")
        for order, customer in LATE_ORDERS.items():
            topics.send("orders", customer, order)
        await pay(topics, "on-kafka", move.source, slice(0, 20))
    await move.until(lambda link: sum("changelog" in row["topic"] for row in link["topics"]) == 3)
    await move.finish()

    with closing(Topics(move.target)) as topics:
        await pay(topics, "moved", move.target, slice(20, len(orders)))
        assert await topics.read("paid") == {order: [buyer] for order, buyer in LATE_ORDERS.items()}
