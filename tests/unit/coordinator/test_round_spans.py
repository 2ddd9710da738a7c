"""The write of a round continues the traces of the requests that wait for it."""

import asyncio

import pytest
from aquifer_coordinator.adapters import round_spans
from fixtures.coordinator.commits import commit_of
from fixtures.coordinator.world import in_world
from fixtures.spans import spans_of
from opentelemetry import trace


@pytest.fixture
def spans(monkeypatch):
    return spans_of(round_spans, monkeypatch)


@in_world
async def test_a_round_is_the_child_of_its_first_request_and_linked_with_the_others(world, spans):
    process = await world.start()
    await process.commit(commit_of())
    assert spans == []
    append, written_in = world.journal.append, []

    async def observed_append(*arguments):
        written_in.append(trace.get_current_span().get_span_context())
        await append(*arguments)

    async def request(name):
        with round_spans._TRACER.start_as_current_span(name):
            await process.commit(commit_of())

    world.journal.append = observed_append
    await asyncio.gather(request("first"), request("second"))

    written, first, second = spans
    assert (written.name, written.parent) == ("coordinator/round", first.context)
    assert written.context in written_in
    assert [link.context for link in written.links] == [second.context]
    assert [link.context for link in second.links] == [written.context]
