"""A dependency that hangs is found out at the deadline, and one that is slow or busy is not."""

import asyncio
import math
import time
from contextlib import suppress

import pytest
from aquifer_rpc.dependency_health import Trouble
from aquifer_rpc.errors import from_status
from aquifer_rpc.server.probing import OverlappingProbe, Prober
from google.rpc import status_pb2
from grpc import StatusCode


class Dependency:
    """Its calls end when the test says so, even if they were cancelled, like calls in a thread."""

    def __init__(self):
        self.calls = []
        self.last_answer_s = -math.inf

    async def __call__(self):
        self.calls.append(call := asyncio.get_running_loop().create_future())
        while not call.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([call])
        call.result()

    def prober(self, deadline_s=0.05):
        probe = OverlappingProbe(probe=self, last_answer_s=lambda: self.last_answer_s)
        return Prober(probe, deadline_s)

    async def close(self, prober):
        for call in self.calls:
            if not call.done():
                call.set_result(None)
        self.calls = _Answered()
        await prober.close()


class _Answered(list):
    def append(self, call):
        call.set_result(None)


@pytest.mark.parametrize(("overlaps", "max_calls"), [(False, 1), (True, 5)])
async def test_calls_that_cannot_be_cancelled_neither_delay_the_verdict_nor_pile_up(
    overlaps, max_calls
):
    dependency = Dependency()
    prober = dependency.prober() if overlaps else Prober(dependency, 0.05)
    for _ in range(7):
        assert (await prober.check()).trouble is Trouble.SILENT
    assert len(dependency.calls) == max_calls
    await dependency.close(prober)


async def test_an_answer_after_the_deadline_counts():
    dependency = Dependency()
    prober = dependency.prober()
    assert (await prober.check()).trouble is Trouble.SILENT
    dependency.calls[0].set_result(None)
    assert (await prober.check()).trouble is None
    await dependency.close(prober)


async def test_a_stalled_call_is_overtaken_and_its_late_error_is_ignored():
    dependency = Dependency()
    prober = dependency.prober()
    while len(dependency.calls) < 2:
        await prober.check()
    dependency.calls[1].set_result(None)
    assert (await prober.check()).trouble is None
    dependency.calls[0].set_exception(OSError("reset"))
    assert (await prober.check()).trouble is Trouble.SILENT
    await dependency.close(prober)


async def test_other_answers_stand_in_for_a_queued_probe():
    dependency = Dependency()
    dependency.last_answer_s = math.inf
    prober = dependency.prober(deadline_s=0.5)
    assert (await prober.check()).trouble is None
    await dependency.close(prober)


async def test_a_pause_of_this_process_is_not_blamed_on_the_dependency():
    pauses_s = [0.3]

    async def answer_after_a_pause():
        if pauses_s:
            time.sleep(pauses_s.pop())  # noqa: ASYNC251
        for _ in range(5):
            await asyncio.sleep(0)

    prober = Prober(answer_after_a_pause, 0.25)
    assert (await prober.check()).trouble is None
    await prober.close()


async def test_an_error_counts_at_once():
    async def refuse():
        raise PermissionError("denied")

    verdict = await Prober(refuse, 60).check()
    assert (verdict.trouble, "denied" in verdict.error) == (Trouble.FAILING, True)


@pytest.mark.parametrize(
    ("code", "text", "plain"),
    [
        (
            "DEADLINE_EXCEEDED",
            "Stream removed (Deadline Exceeded)",
            "no answer before the deadline",
        ),
        ("DEADLINE_EXCEEDED", "Deadline Exceeded", "no answer before the deadline"),
        ("UNAVAILABLE", "Stream removed (ping timeout)", "the peer stopped answering"),
        (
            "UNAVAILABLE",
            "Stream removed (Socket closed)",
            "the connection was closed during the call",
        ),
        (
            "UNAVAILABLE",
            "failed to connect to all addresses; last error: timed out before receiving SETTINGS frame",
            "failed to connect: no answer",
        ),
        ("UNAVAILABLE", "failed to connect: Socket closed", "failed to connect: Socket closed"),
    ],
)
def test_grpcs_texts_about_a_peer_that_hangs_are_reworded(code, text, plain):
    status = status_pb2.Status(code=StatusCode[code].value[0], message=text)
    assert from_status(status).message == plain
