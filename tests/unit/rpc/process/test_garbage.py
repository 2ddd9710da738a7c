"""Tuning of the cyclic garbage collector."""

import gc
from collections.abc import Iterator

import pytest
from aquifer_rpc.process.gc_tuning import collect_less_often, spare_what_was_loaded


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
