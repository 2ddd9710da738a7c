"""A visit in a real browser. It leaves screenshots in build/screenshots."""

import pytest
from aquifer_standalone.trace_collector import TraceCollector
from fixtures.deployment.members import ROOT
from fixtures.programs import require_program
from fixtures.stack.console import SHOWN_MARKUP, add_trace, fill, running_console
from playwright.async_api import async_playwright

FORMS = {"light": ("light", 1280), "dark": ("dark", 1280), "narrow": ("light", 360)}
# Chromium would otherwise look up its maker's hosts.
OFFLINE = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"


@pytest.fixture
async def page():
    program = require_program("chromium")
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=program, args=[OFFLINE])
        opened = await browser.new_page()
        opened.set_default_timeout(120_000)
        yield opened
        await browser.close()


async def check_forms(page, name):
    backgrounds = {}
    for form, (scheme, width) in FORMS.items():
        await page.emulate_media(color_scheme=scheme)
        await page.set_viewport_size({"width": width, "height": 800})
        backgrounds[form], needed_width = await page.evaluate(
            "[getComputedStyle(document.body).backgroundColor, document.documentElement.scrollWidth]"
        )
        assert needed_width <= width, f"{name} scrolls sideways in {form} form"
        cut_off = await page.locator(".scroll").evaluate_all(
            "boxes => boxes.filter(box => box.scrollWidth > box.clientWidth).map(box => box.innerText)"
        )
        assert cut_off == [], f"{name} hides columns in {form} form"
        await page.screenshot(path=ROOT / f"build/screenshots/{name}-{form}.png", full_page=True)
    assert backgrounds["light"] != backgrounds["dark"]


async def test_from_the_overview_to_a_segment_and_a_trace(page, coordinated_cluster):
    requested, complaints = [], []
    page.on("request", lambda request: requested.append(request.url))
    # Chromium reports whatever the content security policy blocks here.
    page.on("console", lambda message: complaints.append(message.text))
    await fill(coordinated_cluster)
    async with (
        TraceCollector() as collector,
        running_console(coordinated_cluster._endpoints, collector=collector.endpoint) as visitor,
    ):
        await add_trace(collector)
        await visitor.until("/topics/orders", "are in the bucket", "copy finished", "lag 18")
        await visitor.until("/", "Everything is up")

        await page.goto(visitor.url)
        await check_forms(page, "overview")

        await page.get_by_role("link", name="orders", exact=True).click()
        await page.locator("#segments tbody a").last.click()
        await page.locator("#history").get_by_text("copy finished").wait_for()
        bar = await page.locator(".bar").bounding_box()
        marker = await page.locator(".position path").bounding_box()
        middle = marker["x"] + marker["width"] / 2
        assert (middle - bar["x"]) / bar["width"] == pytest.approx(12 / 30, abs=0.01)
        assert SHOWN_MARKUP in await page.locator("#groups").inner_text()
        assert await page.locator("main img").count() == 0
        await check_forms(page, "topic")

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
