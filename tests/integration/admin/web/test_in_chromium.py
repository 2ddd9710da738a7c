"""A visit in a real browser. It leaves screenshots in build/screenshots."""

from functools import partial

import pytest
from aquifer_standalone.trace_collector import TraceCollector
from fixtures.stack.browser import browser_page, check_forms
from fixtures.stack.console import (
    MARKUP,
    SHOWN_MARKUP,
    add_trace,
    fill,
    group_member,
    running_console,
)

pytestmark = pytest.mark.wide


@pytest.fixture
async def page():
    async with browser_page() as opened:
        yield opened


async def test_from_the_overview_to_a_segment_a_group_and_a_trace(page, coordinated_cluster):
    requested, complaints = [], []
    page.on("request", lambda request: requested.append(request.url))
    # Chromium reports whatever the content security policy blocks here.
    page.on("console", lambda message: complaints.append(message.text))
    await fill(coordinated_cluster)
    member = partial(group_member, coordinated_cluster.bootstrap, committed=5)
    async with (
        TraceCollector() as collector,
        member("billing", "orders", protocol="classic", client_id=MARKUP),
        member("search-indexer", "events", protocol="consumer", client_id="indexer-1"),
        running_console(coordinated_cluster._endpoints, collector=collector.endpoint) as visitor,
    ):
        await add_trace(collector)
        await visitor.until(
            "/topics/orders", "are in the bucket", "copy finished", "lag 18", "records/s"
        )
        await visitor.until("/", "Everything is up", "records/s")

        await page.goto(visitor.url)
        await check_forms(page, "overview")
        shard, owner, *_ = (await page.locator("#shards tbody tr").inner_text()).split()
        assert shard == "0"
        assert owner in await page.locator("#services").inner_text()

        await page.get_by_role("link", name="orders", exact=True).click()
        await page.locator("#segments tbody a").last.click()
        await page.locator("#history").get_by_text("copy finished").wait_for()
        bar = await page.locator(".bar").bounding_box()
        marker = await page.locator(".position path").last.bounding_box()
        middle = marker["x"] + marker["width"] / 2
        assert (middle - bar["x"]) / bar["width"] == pytest.approx(12 / 30, abs=0.01)
        assert SHOWN_MARKUP in await page.locator("#groups").inner_text()
        assert await page.locator("main img").count() == 0
        segment_ms = page.locator("#settings tr", has_text="segment.ms").first
        assert "set on the topic" in await segment_ms.inner_text()
        await check_forms(page, "topic")
        await page.get_by_text("more with their defaults").click()
        await page.get_by_role("cell", name="compression.type").wait_for()
        await check_forms(page, "topic-settings")
        topic_url = page.url

        await visitor.until("/groups", "billing classic Stable 1 orders 25", "consumer Stable")
        await page.get_by_role("link", name="Groups", exact=True).click()
        await page.get_by_role("link", name=SHOWN_MARKUP).wait_for()
        await check_forms(page, "groups")
        await page.get_by_label("Part of a name").fill("BILL")
        async with page.expect_navigation():
            await page.get_by_role("button", name="Find").click()
        await page.get_by_role("link", name="billing").click()
        await page.locator("#members").get_by_text(SHOWN_MARKUP, exact=True).wait_for()
        assert await page.locator("main img").count() == 0
        row = await page.locator("#partitions tbody tr").inner_text()
        assert row.split() == ["orders-0", "5", "25"]
        await check_forms(page, "group")

        await page.goto(topic_url)
        await page.get_by_role("link", name="Traces of this topic").click()
        await page.get_by_label("only failed").check()
        async with page.expect_navigation():
            await page.get_by_role("button", name="Find").click()
        await page.get_by_role("link", name="remote read").click()
        await page.locator(".span summary").last.click()
        await page.get_by_text("the store is down").wait_for()
        await check_forms(page, "trace")

    assert complaints == []
    assert [each for each in requested if not each.startswith(f"{visitor.url}/")] == []
