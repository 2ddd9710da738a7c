"""Simulated processes that share one thread, one clock and one seed.

Each process is an event loop of its own. So a kill only has to stop running that loop, and no
`finally` block of the victim runs.
"""

import asyncio
import gc
import hashlib
import heapq
import itertools
import os
import random
import struct
import sys
import time
from collections import Counter, deque

EPOCH_S = 1_600_000_000
"""When a run begins. It is long past, which tells simulated times of files from real ones."""
CLIENT_HOST, OPERATOR_HOST = "10.9.0.1", "10.9.0.2"
_RETRANSMISSION_S = 0.4
_TICK_S = 1e-6
_SECONDS = struct.Struct("d")
_NUMBERED = ("aquifer", "asyncio", "simulation")

real_sleep = time.sleep


class World:
    """Runs whichever process has work, and otherwise moves the clock to the next timer.

    Each run needs a fork of its own.
    """

    def __init__(self):
        self.chance = random.Random(0)
        self.now_s = 1_000.0
        self.skipped_s = 0.0
        self.skews_s = {}
        """By how much the wall clocks of some hosts are wrong."""
        self.running = self.main = None
        self.root = self.trace_file = self.log_file = None
        self.cuts = set()
        """Pairs of hosts. No packet passes from the first to the second."""
        self.connections = {}
        """The two hosts of each connection that has a keepalive. A cut between them calls its `fall_silent`."""
        self.calls = Counter()
        """The gRPC requests from one host to another, without health checks."""
        self.names = {}
        """The hosts behind each DNS name."""
        self.failing_methods = set()
        """The names of the gRPC methods whose requests do not arrive."""
        self.unacknowledged_s, self._silence_timers = {}, []
        self.listeners = {}
        self.held = []
        self.timers = []
        self._runnable = deque()
        self._digest = hashlib.sha256()

    def wall_s(self, host=None):
        return EPOCH_S + self.now_s + self.skipped_s + self.skews_s.get(host, 0)

    def record(self, text, payload=b""):
        """Adds an event, with its time and all its bytes, to the digest."""
        payload = payload.replace(self._root_name, b"")
        self._digest.update(_SECONDS.pack(self.now_s) + text.encode() + payload)
        if self.trace_file:
            print(
                f"{self.now_s:.6f}",
                text,
                hashlib.sha256(payload).hexdigest()[:8],
                file=self.trace_file,
            )

    def note(self, text):
        """Writes a line to the run's log, if it has one."""
        if self.log_file:
            print(f"{self.now_s:.3f} {self.running.name}: {text}", file=self.log_file)

    @property
    def digest(self):
        return self._digest.hexdigest()[:16]

    def latency_s(self):
        """Mostly a fraction of a millisecond, and now and then much longer."""
        chance = self.chance.random
        return 0.0001 + 0.0006 * chance() if chance() > 0.005 else 0.05 * chance()

    def wake(self, process):
        if not process.is_queued and not process.is_stopped:
            process.is_queued = True
            self._runnable.append(process)

    def is_cut(self, one, other):
        """Whether two hosts cannot connect, which takes packets in both directions."""
        return (one, other) in self.cuts or (other, one) in self.cuts

    def cut(self, pairs):
        """Drops the packets from the first host of each pair to the second, without telling either."""
        self.cuts.update(pairs)
        for connection, hosts in list(self.connections.items()):
            if self.is_cut(*hosts):
                connection.fall_silent()

    def unless_healed(self, delay_s, callback, process):
        """Calls a function if the cuts last that much longer.

        Unlike real keepalives, this costs a whole network nothing.
        """
        self._silence_timers.append(process.call_later(delay_s, callback))

    def heal(self, max_delay_s=0):
        """Ends all cuts. What they have held back arrives within `max_delay_s`, as TCP's next retransmission would."""
        self.cuts.clear()
        self.unacknowledged_s.clear()
        while self._silence_timers:
            self._silence_timers.pop().cancel()
        held, self.held = self.held, []
        for pipe in held:
            pipe.resume(max_delay_s and self.chance.uniform(0, max_delay_s))

    def _finalize(self, generator):
        self.running._asyncgen_finalizer_hook(generator)

    def run(self, main, seed, root):
        """Runs a coroutine in a process of its own, and returns its result. All files are under `root`."""
        self.root, self._root_name = root, bytes(root)
        _number_hashes(object)
        self.chance.seed(f"world {seed}")
        random.seed(seed)
        os.urandom = random._urandom = random.Random(f"entropy {seed}").randbytes
        self.main = Process("client", CLIENT_HOST)
        task = self.main.create_task(main)
        timers, runnable = self.timers, self._runnable
        sys.set_asyncgen_hooks(finalizer=self._finalize)
        gc.disable()  # Finalizers would run at other points each time.
        while not task.done():
            if not runnable:
                self.now_s = max(self.now_s, timers[0][0])
            while timers and timers[0][0] <= self.now_s:
                _, _, process, handle = heapq.heappop(timers)
                if not handle._cancelled and not process.is_dead:
                    process._ready.append(handle)
                    self.wake(process)
            if runnable:
                self.running = runnable.popleft()
                self.running.turn()
                self.now_s += _TICK_S
        return task.result()


world = World()
_numbers = itertools.count(1)
_remains, _slotted = [], {}


class Pipe:
    """Carries calls from one process to another, late but in order. Several pipes may share a TCP `connection`."""

    def __init__(self, source, target, connection=None):
        self._connection = connection or self
        self._hosts, self._target = (source.host, target.host), target
        self._last_s = 0.0
        self._held = []

    def send(self, callback, *args):
        if self._held or (world.cuts and self._is_blocked()):
            if not self._held:
                world.held.append(self)
            self._held.append((callback, args))
            return
        self._last_s = max(self._last_s, world.now_s + world.latency_s())
        self._target.call_at(self._last_s, callback, *args)

    def holds_data(self):
        """Whether a cut holds back more than the end of an idle connection."""
        return any(args != (None,) for _, args in self._held)

    def _is_blocked(self):
        """Whether it is cut, or has lacked acknowledgements for so long that TCP only repeats its oldest segment."""
        if self._hosts in world.cuts or self._hosts[::-1] not in world.cuts:
            return self._hosts in world.cuts
        since_s = world.unacknowledged_s.setdefault(self._connection, world.now_s)
        return world.now_s - since_s > _RETRANSMISSION_S

    def resume(self, delay_s):
        self._last_s = max(self._last_s, world.now_s + delay_s)
        held, self._held = self._held, []
        for callback, args in held:
            self.send(callback, *args)


class Process(asyncio.BaseEventLoop):
    """An event loop that the world runs. `network.py` adds its sockets."""

    is_queued = is_stopped = is_dead = False
    is_isolated = False
    """Whether its connections are refused."""

    def __init__(self, name, host):
        super().__init__()
        self.name, self.host = name, host
        self.resources = {}
        """What the kernel would clean up after a kill, each with the function that does so."""
        self.logged = set()
        """The names of the events in its log."""
        self.ports = itertools.count(40_000)

    def calling(self, name):
        """Notes a request. If it returns a function, the answer is lost, and that is called instead."""

    def turn(self):
        self.is_queued = False
        asyncio._set_running_loop(self)
        ready = self._ready
        for _ in range(len(ready)):
            if self.is_stopped:
                return
            if not (handle := ready.popleft())._cancelled:
                handle._run()

    def kill(self):
        """Ends it like SIGKILL. Its tasks are never collected, so their cleanup never runs."""
        if not self.is_dead:
            self.is_stopped = self.is_dead = True
            _remains.append(self)
            for release in list(self.resources.values()):
                release()

    def pause(self):
        self.is_stopped = True

    def resume(self):
        self.is_stopped = self.is_dead
        world.wake(self)

    def time(self):
        return world.now_s

    def is_running(self):
        return True

    def call_soon(self, callback, *args, context=None):
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        world.wake(self)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when, callback, *args, context=None):
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(world.timers, (when, next(_numbers), self, handle))
        return handle

    def create_task(self, coro, **options):
        return _Task(coro, loop=self, **options)

    def create_future(self):
        return _Future(loop=self)

    def run_in_executor(self, executor, func, *args):
        """Runs the work in this thread, in one piece, after a random delay."""
        future = self.create_future()

        def work():
            if not future.cancelled():
                try:
                    future.set_result(func(*args))
                except Exception as error:
                    future.set_exception(error)

        self.call_later(world.latency_s(), work)
        return future


class _Task(asyncio.Task):
    """Unlike its base, it can be given another hash."""


class _Future(asyncio.Future):
    """Unlike its base, it can be given another hash."""


def _numbered_hash(self):
    state = vars(self) if hasattr(self, "__dict__") else _slotted.setdefault(id(self), {0: self})
    return state.get("_hash") or state.setdefault("_hash", next(_numbers))


def _number_hashes(base):
    """Replaces hashes by address, so that a set of objects has the same order in every run."""
    for each in type.__subclasses__(base):
        if each.__hash__ is object.__hash__ and str(each.__module__).startswith(_NUMBERED):
            each.__hash__ = _numbered_hash
        _number_hashes(each)


def _or_real(real, simulated):
    """Returns a function that is the real one until a run has begun."""
    return lambda *args: simulated(*args) if world.running else real(*args)


def _sleep(seconds):
    world.now_s += seconds


def install_clocks():
    """Call it before the product is imported, which binds some functions of `time` as default arguments."""
    time.time = _or_real(time.time, lambda: world.wall_s(world.running.host))
    time.time_ns = _or_real(time.time_ns, lambda: int(time.time() * 1e6) * 1000)
    time.sleep = _or_real(time.sleep, _sleep)
    monotonic = time.monotonic
    time.monotonic = time.perf_counter = lambda: world.now_s if world.running else monotonic()
    time.thread_time = time.process_time = lambda: 0.0
