"""Calls that a command makes at the same time."""

import asyncio
import gc
import warnings

import pytest
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_core.errors import UnavailableError


async def fail() -> None:
    """A call to an unavailable service."""
    raise UnavailableError("away")


async def wait() -> None:
    """A call that never returns."""
    await asyncio.Event().wait()


async def test_unstarted_calls_cause_no_warning_after_a_failure() -> None:
    """Python's warnings would add to the single error line."""
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always")
        with pytest.raises(UnavailableError):
            await in_parallel([fail(), *(wait() for _ in range(100))])
        gc.collect()
    assert not [str(each.message) for each in found]
