"""A replica that has lost its database does not tell its watches that nothing has changed."""

import asyncio
import socket

import pytest
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.watch_poll import WatchPoll
from aquifer_metadata.adapters.postgres.remote_log.watching.segment_watch import SqlSegmentWatches
from aquifer_metadata.adapters.postgres.remote_log.watching.watch_pages import WatchPages


@pytest.fixture
async def unreachable():
    """A database at a port that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        dsn = f"postgresql://aquifer@127.0.0.1:{closed.getsockname()[1]}/aquifer"
        async with Database(DatabaseOptions(dsn=dsn, attempts=1)) as database:
            yield database


async def test_an_idle_watch_fails_once_the_poll_does(unreachable):
    async with ChangeSignal(unreachable) as signal:
        poll = WatchPoll(unreachable, signal, poll_s=1)
        async with SqlSegmentWatches(WatchPages(unreachable, page_size=2), poll).open() as watch:
            assert await watch.read() == []
            poll.add(TopicIdPartition(KafkaUuid.random(), "orders", 0), asyncio.Event())
            with pytest.raises(RemoteStorageUnavailableError):
                await poll._poll_once()
            with pytest.raises(RemoteStorageUnavailableError) as raised:
                await watch.read()
    assert raised.value.reason is ErrorReason.DATABASE_UNAVAILABLE
