"""The clients that make one call at a time: processors, which run transactions, and administration clients."""

import itertools
import signal
import time
from dataclasses import dataclass, field

from matrix.clients import Client, Consumer, Producer

PATIENCE_S = 45
"""For a call without a time-out, and for a series of failures. It is longer than any request time-out or lease."""
RELAPSE_S = 10
"""For a series of failures of a client that has been stuck before, which would otherwise prolong every event."""
GRACE_S = 10
"""How much longer than its time-out a call may take on a busy machine."""
POSITION, WITNESS = 0, 1
"""Every transaction sends an offset for the first partition. Only those that will abort send one for the second."""
_ABORT_EVERY = 3
_REST_S = 5
"""Long enough for a broker to leave between two transactions, while the client still remembers its coordinator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """`kind` is `crash`, `hang` or `stuck`."""

    kind: str
    text: str


@dataclass(kw_only=True, eq=False)
class Caller(Client):
    """Has a process of its own, which is replaced after a fault, so that later events are still tried."""

    faults: list[Fault] = field(default_factory=list)
    call: str | None = None
    due_s: float = 0.0
    failed_call: str | None = None
    failing_since_s: float | None = None
    failures_limit_s: float = PATIENCE_S
    has_given_up: bool = False

    def next_command(self):
        """None while it waits for an answer, or has nothing to do."""
        if self.call is None and (command := self._next_command()):
            self._expect("start", PATIENCE_S)
            return command
        return None

    def hear(self, kind, value, text):
        if kind == "calling":
            self._expect(value, float(text) + GRACE_S if text else PATIENCE_S)
            return
        if kind == "done":
            self.failing_since_s = None
            self._succeeded(_offsets(value))
        else:
            self.errors.append(f"{self.call}: {text}")
            self.failed_call = self.call
            self.failing_since_s = self.failing_since_s or time.monotonic()
            self._failed()
        self.call = None

    def fault(self, exit_code, now_s):
        if exit_code is not None:
            cause = signal.Signals(-exit_code).name if exit_code < 0 else f"exit code {exit_code}"
            return Fault(kind="crash", text=f"{cause} in {self.call}")
        if self.call is not None and now_s > self.due_s:
            return Fault(kind="hang", text=f"{self.call} does not return")
        limit_s = self.failures_limit_s
        if self.failing_since_s is not None and now_s > self.failing_since_s + limit_s:
            return Fault(kind="stuck", text=f"{self.failed_call} keeps failing for {limit_s} s")
        return None

    def note(self, fault):
        self.faults.append(fault)
        if fault.kind == "stuck":
            self.failures_limit_s = RELAPSE_S

    def take_faults(self):
        faults, self.faults = self.faults, []
        return faults

    def reset(self):
        """Its process has ended."""
        if self.call is not None:
            self._failed()
        self.call, self.failing_since_s, self.has_given_up = None, None, False

    def _expect(self, call, within_s):
        self.call, self.due_s = call, time.monotonic() + within_s


@dataclass(slots=True, kw_only=True)
class Transaction:
    """`values` are those of its records. `has_ended` means that the client confirmed the commit or abort."""

    offset: int
    should_commit: bool
    values: list[str]
    has_ended: bool = False


@dataclass(kw_only=True, eq=False)
class Processor(Caller, Producer):
    """Writes all waiting records in one transaction, with its number as the offset of the group `name`.

    Every third transaction has a record of its own instead, and aborts. After an error, the process is replaced.
    It waits for `rest_s` after each commit.
    """

    rest_s: float = 0.0
    rests_until_s: float = 0.0
    transactions: list[Transaction] = field(default_factory=list)

    def wrong_offsets(self, visible, listings, last):
        """Compares the group's offsets with the transactions whose records are `visible` with
        `read_committed`.

        Those records also decide a commit that failed or hung. `listings` were taken during the
        run, and `last` after it.
        """
        committed, complaints = set(), []
        for each in self.transactions:
            found = visible.intersection(each.values)
            if each.should_commit and (found or each.has_ended):
                committed.add(each.offset)
            if found != (set(each.values) if each.offset in committed else set()):
                complaints.append(f"transaction {each.offset} shows the records {sorted(found)}")
        seen = {pair for listing in (*listings, last) for pair in listing.items()}
        complaints += [
            f"partition {partition} had offset {offset}, which no transaction committed"
            for partition, offset in sorted(seen)
            if partition != POSITION or offset not in committed
        ]
        if not committed:
            complaints.append("no transaction committed")
        elif last.get(POSITION) != max(committed):
            complaints.append(f"the last offset is {last.get(POSITION)}, not {max(committed)}")
        return [f"{self.name}: {each}" for each in complaints]

    def _next_command(self):
        records = [(each.partition, each.value) for each in self.unanswered()]
        if not records or time.monotonic() < self.rests_until_s:
            return None
        offset = len(self.transactions) + 1
        should_commit = offset % _ABORT_EVERY != 0
        offsets = [(POSITION, offset)]
        if not should_commit:
            records = [(records[0][0], f"{self.name}.aborted.{offset}")]
            offsets.append((WITNESS, offset))
        values = [value for _, value in records]
        self.transactions.append(
            Transaction(offset=offset, should_commit=should_commit, values=values)
        )
        return "commit" if should_commit else "abort", self.name, _pairs(records), _pairs(offsets)

    def _succeeded(self, _):
        self.transactions[-1].has_ended = True
        for each in self._open_records():
            each.acked_s = time.monotonic()
            self.rests_until_s = each.acked_s + self.rest_s

    def _failed(self):
        self.has_given_up = True
        for each in self._open_records():
            each.has_failed = True

    def _open_records(self):
        last = self.transactions[-1]
        return [self.records[each] for each in last.values] if last.should_commit else []


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    group: str
    asked_s: float
    answered_s: float
    offsets: dict[int, int]


@dataclass(kw_only=True, eq=False)
class Admin(Caller):
    """Describes the cluster and lists the offsets of each of `groups` in turn. It repeats a call that fails."""

    groups: list[str]
    listings: list[Listing] = field(default_factory=list)
    asked_s: float = 0.0

    def behind(self, since_s):
        """The groups for which no call has both begun and succeeded since then."""
        return set(self.groups) - {each.group for each in self.listings if each.asked_s >= since_s}

    def longest_pause_s(self, since_s):
        """Between successful calls."""
        answers_s = [each.answered_s for each in self.listings if each.answered_s > since_s]
        moments_s = since_s, *answers_s, time.monotonic()
        return max(later - earlier for earlier, later in itertools.pairwise(moments_s))

    @property
    def _group(self):
        return self.groups[len(self.listings) % len(self.groups)]

    def _next_command(self):
        self.asked_s = time.monotonic()
        return "list", self.name, self._group

    def _succeeded(self, offsets):
        times = {"asked_s": self.asked_s, "answered_s": time.monotonic()}
        self.listings.append(Listing(group=self._group, offsets=offsets, **times))

    def _failed(self):
        """The same client has to recover."""


def callers_of(library, others):
    """Also a consumer of the processors' records. The groups of all consumers and processors are listed.

    All processors but the first rest between transactions.
    """
    clients = []
    if "processor" in library.roles:
        own = {"library": f"{library.name}-transactions", "pace": "busy", "placement": "anywhere"}
        processors = [
            Processor(role="processor", copy=copy, rest_s=_REST_S if copy else 0.0, **own)
            for copy in range(library.processor_copies)
        ]
        clients += [*processors, Consumer(role="consumer", producers=processors, **own)]
    if "admin" in library.roles:
        own = {"library": f"{library.name}-admin", "pace": "quiet", "placement": "anywhere"}
        members = [each for each in (*clients, *others) if isinstance(each, Consumer | Processor)]
        clients.append(Admin(role="admin", groups=[each.name for each in members], **own))
    return clients


def _pairs(pairs):
    return ",".join(f"{partition}:{value}" for partition, value in pairs)


def _offsets(text):
    """A library may list a partition without an offset as negative."""
    pairs = (map(int, each.split(":")) for each in text.split(",") if each)
    return {partition: offset for partition, offset in pairs if offset >= 0}
