"""The loading cache shares loads, does not cache failures, and survives cancelled callers."""

import asyncio

import pytest
from aquifer_core.concurrency.loading_cache import LoadingCache


class Loader:
    """Loads when told to, and counts."""

    def __init__(self) -> None:
        self.loads = 0
        self.go = asyncio.Event()
        self.error: Exception | None = None

    async def __call__(self) -> str:
        self.loads += 1
        await self.go.wait()
        if self.error is not None:
            raise self.error
        return f"value {self.loads}"


async def test_concurrent_callers_share_one_load() -> None:
    cache: LoadingCache[str, str] = LoadingCache(10)
    loader = Loader()
    asking = [asyncio.create_task(cache.get("a", loader)) for _ in range(20)]
    await asyncio.sleep(0)
    loader.go.set()
    assert set(await asyncio.gather(*asking)) == {"value 1"}
    assert await cache.get("a", loader) == "value 1"
    assert loader.loads == 1


async def test_failed_load_reaches_all_callers_and_is_not_cached() -> None:
    cache: LoadingCache[str, str] = LoadingCache(10)
    loader = Loader()
    loader.error = ValueError("no")
    loader.go.set()
    answers = await asyncio.gather(
        *(cache.get("a", loader) for _ in range(3)), return_exceptions=True
    )
    assert [type(answer) for answer in answers] == [ValueError] * 3
    assert loader.loads == 1
    loader.error = None
    assert await cache.get("a", loader) == "value 2"


async def test_load_continues_after_caller_is_cancelled() -> None:
    cache: LoadingCache[str, str] = LoadingCache(10)
    loader = Loader()
    asking = asyncio.create_task(cache.get("a", loader))
    await asyncio.sleep(0)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    loader.go.set()
    assert await cache.get("a", loader) == "value 1"
    assert loader.loads == 1


async def test_key_evicted_during_load_is_loaded_again() -> None:
    cache: LoadingCache[str, str] = LoadingCache(10)
    loader = Loader()
    asking = asyncio.create_task(cache.get("a", loader))
    await asyncio.sleep(0)
    cache.forget("a")
    loader.go.set()
    await asking
    assert await cache.get("a", loader) == "value 2"


async def test_the_weight_is_bounded_and_the_least_used_are_evicted() -> None:
    cache: LoadingCache[int, str] = LoadingCache(10, weigh=len)
    loads: list[int] = []

    async def get(key: int) -> str:
        async def load() -> str:
            loads.append(key)
            return "x" * 4

        return await cache.get(key, load)

    for key in (1, 2, 1, 3, 1, 2):
        await get(key)
    assert loads == [1, 2, 3, 2]


async def test_closing_ends_loads() -> None:
    cache: LoadingCache[str, str] = LoadingCache(10)
    asking = asyncio.create_task(cache.get("a", Loader()))
    await asyncio.sleep(0)
    await cache.close()
    with pytest.raises(Exception, match="shutting down"):
        await asking
