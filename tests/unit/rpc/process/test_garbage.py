"""Tuning of the cyclic garbage collector."""

import gc
import weakref
from collections.abc import Iterator

import pytest
from aquifer_rpc.process.gc_tuning import (
    collect_less_often,
    collecting_at_intervals,
    loading,
    spare_what_was_loaded,
)
from fixtures.polling import eventually


@pytest.fixture(autouse=True)
def collector() -> Iterator[None]:
    """Leaves the collector of the test process as it was."""
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)
    gc.unfreeze()


def test_startup_objects_are_frozen() -> None:
    spare_what_was_loaded()
    assert gc.get_freeze_count() > 1_000
    assert not any(spared is ValueError for spared in gc.get_objects())


def test_what_is_loaded_is_collected_neither_then_nor_later() -> None:
    with loading():
        loaded = [weakref.ref(Cycle()) for _ in range(50_000)]
    assert gc.isenabled()
    gc.collect()
    assert all(each() for each in loaded)


def test_a_failed_import_leaves_the_collector_on() -> None:
    with pytest.raises(ImportError), loading():
        raise ImportError
    assert gc.isenabled()


def test_garbage_made_later_is_still_found() -> None:
    spare_what_was_loaded()
    collect_less_often()
    cycle: list[object] = []
    cycle.append(cycle)
    del cycle
    assert gc.collect() >= 1


def test_young_generation_threshold_is_raised() -> None:
    _, *older = gc.get_threshold()
    collect_less_often()
    collect_less_often()
    assert gc.get_threshold() == (20_000, *older)


class Cycle:
    def __init__(self):
        self.itself = self


async def test_collections_pause_for_an_interval_and_then_find_the_garbage() -> None:
    usual = gc.get_threshold()
    with collecting_at_intervals(0.05):
        gc.collect()
        garbage = [weakref.ref(Cycle()) for _ in range(5_000)]
        assert all(each() for each in garbage)
        await eventually(lambda: Cycle() and not garbage[0]())
    assert gc.get_threshold() == usual
