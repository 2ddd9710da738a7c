"""Runs the `aquifer` command as a simulated process, from its arguments to its output and exit code.

The operator sits at a terminal, and answers yes to every question.
"""

import asyncio
import functools
import io
import signal
import sys
import tempfile
import threading
import traceback
from collections import Counter
from dataclasses import dataclass

import greenlet
import typer.main
from aquifer_admin import cli
from aquifer_admin.kafka.library import LIBRARY

from simulation.machine.world import OPERATOR_HOST, Process, world

KILL, OUTAGE, LOST_ANSWER = INTERRUPTIONS = ("kill", "outage", "lost answer")
"""After an outage has begun, the command reaches nothing. After a lost answer it can try again."""
CRASHED = -1
"""The code of a command that raises an exception, or does not end."""
_MAX_COMMAND_S = 300


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """`code` is None after a kill, and `interrupted` is the call at which anything happened.

    It `has_asked` if it has read an answer.
    """

    words: tuple[str, ...]
    code: int | None
    out: str
    err: str
    calls: list[tuple[str | int, int]]
    interrupted: tuple[str | int, int] | None
    has_asked: bool

    @property
    def text(self):
        return " ".join(f"{self.out} {self.err}".split())

    def __str__(self):
        where = f", interrupted at {self.interrupted}," if self.interrupted else ""
        return f"`aquifer {' '.join(self.words)}`{where} exits with {self.code}: {self.text[-900:]}"


class _Keyboard(io.TextIOBase):
    def isatty(self):
        return True

    def readline(self, _size=-1):
        world.running.has_asked = True
        return "y\n"


class _Command(Process):
    def __init__(self, kind, is_chosen):
        super().__init__("aquifer", OPERATOR_HOST)
        self.stdout, self.stderr = tempfile.TemporaryFile("w+"), io.StringIO()  # noqa: SIM115
        self.calls, self.interrupted, self.has_asked = [], None, False
        self.ended = asyncio.get_running_loop().create_future()
        self._kind, self._is_chosen, self._counts = kind, is_chosen, Counter()

    def calling(self, name):
        self._counts[name] += 1
        self.calls.append((name, self._counts[name]))
        if self.interrupted or not self._is_chosen(self.calls):
            return None
        self.interrupted = self.calls[-1]
        if self._kind == KILL and world.chance.random() < 0.3:  # while the server works on it
            self.call_later(world.chance.uniform(0, 0.004), self.end, None)
        return self._interrupt

    def _interrupt(self):
        self.is_isolated = self._kind == OUTAGE
        if self._kind == KILL:
            self.end(None)

    def turn(self):
        streams = sys.stdin, sys.stdout, sys.stderr
        sys.stdin, sys.stdout, sys.stderr = _Keyboard(), self.stdout, self.stderr
        try:
            super().turn()
        finally:
            sys.stdin, sys.stdout, sys.stderr = streams

    def main(self, words, library):
        LIBRARY.set(library)
        try:
            self.end(cli.main(words))
        except Exception:
            traceback.print_exc()
            self.end(CRASHED)

    def end(self, code):
        self.kill()
        self.ended.set_result(code)


async def run_command(words, options, library, kind=None, is_chosen=lambda _: False):
    """Runs a command with further `options`.

    It is interrupted at the first call for which `is_chosen` accepts the calls so far.
    """
    process = _Command(kind, is_chosen)
    process.call_soon(greenlet.greenlet(process.main).switch, [*words, *options], library)
    deadline = process.call_later(_MAX_COMMAND_S, process.end, CRASHED)
    code = await process.ended
    deadline.cancel()
    with process.stdout as file:
        file.seek(0)
        out = file.read()
    err, calls, interrupted = process.stderr.getvalue(), process.calls, process.interrupted
    return Outcome(
        words=words,
        code=code,
        out=out,
        err=err,
        calls=calls,
        interrupted=interrupted,
        has_asked=process.has_asked,
    )


def _run(coroutine):
    """Replaces `asyncio.run`. The command's greenlet waits while the world runs its coroutine."""
    waiting = greenlet.getcurrent()
    task = world.running.create_task(coroutine)
    task.add_done_callback(lambda _: waiting.switch())
    waiting.parent.switch()
    return task.result()


def _start_thread(thread):
    assert thread.name == "kafka", f"the thread {thread.name!r} would not repeat"
    world.running.call_later(world.latency_s(), thread.run)


def install():
    asyncio.run, threading.Thread.start = _run, _start_thread
    signal.set_wakeup_fd = lambda _: -1
    # Parsing a command's declaration costs more than most commands do.
    cli.build_app = functools.cache(cli.build_app)
    typer.main.get_command = functools.cache(typer.main.get_command)
