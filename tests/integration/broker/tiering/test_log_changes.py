"""A broker lists exactly the logs that have changed, with a layout that appends leave alone."""

import pytest
from aquifer_broker.tiering.copy import log_changes
from aquifer_core.remote_log.local_log import LogQuery
from fixtures.broker.logs import client_batch
from fixtures.broker.tiered_broker import TieredBroker, fill
from fixtures.polling import eventually


async def test_only_changed_logs_are_listed_and_a_lost_response_is_repeated(
    tiered: TieredBroker,
) -> None:
    await tiered.stop_manager()
    busy = await tiered.create("busy")
    await tiered.create("idle")
    feed = tiered.tiering.broker_logs.changes
    first = feed.after("")
    layouts = {change.topic_id_partition.topic: change.layout for change in first.changes}
    assert layouts.keys() == {"busy", "idle"}
    assert not feed.after(first.cursor).changes

    await busy.log.append(client_batch(2), leader_epoch=0)
    second = feed.after(first.cursor)
    assert [(change.layout, change.log_end_offset) for change in second.changes] == [
        (layouts["busy"], 2)
    ]
    assert feed.after(first.cursor) == second
    assert len(feed.after("another-process 99").changes) == 2


async def test_every_change_that_tasks_depend_on_is_listed_with_a_new_layout(
    tiered: TieredBroker,
) -> None:
    await tiered.stop_manager()
    hosted = await tiered.create()
    logs, log = tiered.tiering.broker_logs, hosted.log
    pages = [logs.changes.after("")]

    def is_listed() -> bool:
        page = logs.changes.after(pages[-1].cursor)
        described = logs.describe(LogQuery(topic_id_partition=hosted.topic_id_partition))
        if [change.layout for change in page.changes] != [described.layout]:
            return False
        pages.append(page)
        return described.layout != pages[-2].changes[0].layout

    await fill(hosted, 1)
    await eventually(log.copyable_segments)
    await eventually(is_listed)
    log.update_highest_offset_in_remote_storage(9)
    assert is_listed()
    log.forget_remote_copies()
    assert is_listed()
    await log.increase_log_start_offset(4)
    assert is_listed()
    await tiered.create(epoch=1)
    await eventually(is_listed)


async def test_changes_are_listed_in_pages(
    tiered: TieredBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_changes, "_CHANGES_PER_PAGE", 2)
    await tiered.stop_manager()
    for name in "abc":
        await tiered.create(name)
    feed = tiered.tiering.broker_logs.changes
    first = feed.after("")
    second = feed.after(first.cursor)
    assert (first.has_more, second.has_more) == (True, False)
    assert sorted(
        change.topic_id_partition.topic for change in first.changes + second.changes
    ) == list("abc")


async def test_the_manager_learns_of_appends(tiered: TieredBroker) -> None:
    hosted = await tiered.create()

    def ends() -> list[int]:
        return [view.log_end_offset for view in tiered.manager.manager.list_partitions()]

    await eventually(lambda: ends() == [0])
    await hosted.log.append(client_batch(2), leader_epoch=0)
    await eventually(lambda: ends() == [2])
