"""Decides from PostgreSQL's replication whether commits survive the loss of its machine.

It also words the advice for operators. Here, WAL is PostgreSQL's write-ahead log. A *receiver* is a
client of that log: a standby, which can be promoted, or a *non-standby* such as a WAL archiver,
which cannot. A receiver is *listed* if `synchronous_standby_names` matches its name, so that it can
confirm commits.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple, Self

_COUNTED_LIST: Final = re.compile(
    r"\s*(any\s+|first\s+)?(\d+)\s*\((.*)\)\s*", re.IGNORECASE | re.DOTALL
)
_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')
_EVERY_NAME: Final = "*"
_MAX_NAMES: Final = 10


class Basis(Enum):
    """Why commits are known to survive the loss of the database's machine.

    A synchronous standby has them (`STANDBY`), the operator has stated that the database is durable
    (`STATED`), or they are not known to survive (`NEITHER`).
    """

    STANDBY = auto()
    STATED = auto()
    NEITHER = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class DurabilityReport:
    """What an operator is told.

    Attributes:
        failover: A sentence on the standbys that may be promoted; empty if there is nothing to say.
        warnings: The settings that can lose commits, each with its remedy.
        blockage: Why no commit can complete, with the remedy; usually empty.
    """

    basis: Basis
    failover: str
    warnings: Sequence[str]
    blockage: str


class Receiver(NamedTuple):
    """A client of the primary's WAL. A WAL archiver or a logical subscriber is no standby, because
    it cannot be promoted.
    """

    name: str
    is_standby: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Requirement:
    """The meaning of `synchronous_standby_names`: a commit waits for `count` receivers that have one of the `names`."""

    count: int
    names: Sequence[str]
    is_quorum: bool

    @classmethod
    def parse(cls, setting: str) -> Self:
        """Parses a value of `synchronous_standby_names` that PostgreSQL has accepted.

        The forms are `[FIRST] n (names)`, `ANY n (names)`, and a plain list of names, which means
        `FIRST 1`. An empty value requires no receiver.
        """
        counted = _COUNTED_LIST.fullmatch(setting)
        method, count, listed = counted.groups("") if counted else ("", "1", setting)
        names = [quoted.replace('""', '"') or plain for quoted, plain in _NAME.findall(listed)]
        return cls(
            count=int(count) if names else 0, names=names, is_quorum=method.strip().lower() == "any"
        )

    def lists(self, name: str) -> bool:
        """Whether a receiver of this name can confirm a commit."""
        return any(listed.lower() in (_EVERY_NAME, name.lower()) for listed in self.names)


@dataclass(frozen=True, slots=True, kw_only=True)
class Replication:
    """A primary's replication, as far as every PostgreSQL role can see it.

    The state of a standby is hidden from most roles, so nothing here depends on that state.

    Attributes:
        receivers: The connected receivers.
        idle_slots: The physical slots without a connection, which reveal standbys that are away.
    """

    has_fsync: bool
    requirement: Requirement
    receivers: Sequence[Receiver]
    idle_slots: Sequence[str]

    @property
    def is_synchronous(self) -> bool:
        """Whether commits can complete now, and only once a standby has them."""
        non_standbys, required = len(self._listed_non_standbys), self.requirement.count
        needs_a_standby = non_standbys < required
        can_commit = non_standbys + len(self._listed_standbys) >= required
        return self.has_fsync and needs_a_standby and can_commit

    def report(self, basis: Basis) -> DurabilityReport:
        """Returns the advice for the operator.

        If the operator has stated that the database is durable, its provider chooses the standby.
        Then only `fsync=off` draws a warning.
        """
        warnings = [] if basis is Basis.STATED else list(self._standby_warnings())
        if not self.has_fsync:
            warning = "PostgreSQL has fsync=off: a power failure can destroy it; turn fsync on"
            if basis is Basis.STATED:
                warning += ", or unset AQUIFER_METADATA_DATABASE__DURABLE, which states that it loses no commit"
            warnings.append(warning)
        return DurabilityReport(
            basis=basis,
            failover=self._failover_advice(basis),
            warnings=warnings,
            blockage="" if basis is Basis.STATED else self._blockage(),
        )

    @property
    def _listed_standbys(self) -> list[str]:
        """The connected standbys that can confirm a commit."""
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if is_standby and lists(name)]

    @property
    def _listed_non_standbys(self) -> list[str]:
        """The connected receivers that can confirm a commit, but cannot be promoted."""
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if not is_standby and lists(name)]

    @property
    def _candidates(self) -> list[str]:
        """The names of all receivers that can confirm a commit: first the connected, then the absent."""
        present = [*self._listed_standbys, *self._listed_non_standbys]
        known = {_EVERY_NAME, *(name.lower() for name in present)}
        return [*present, *(name for name in self.requirement.names if name.lower() not in known)]

    @property
    def _unlisted_standbys(self) -> list[str]:
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if is_standby and not lists(name)]

    def _standby_warnings(self) -> Iterator[str]:
        """Yields a warning if a failover could promote a standby that lacks commits.

        There are three cases: commits wait for no standby, a non-standby can confirm commits, or
        commits wait for only the first few of the listed standbys.

        Two other setups draw no warning: a quorum (`ANY n`), and unlisted standbys beside listed
        ones. Failover managers such as Patroni create these setups and promote the right standby.
        """
        required, candidates = self.requirement.count, self._candidates
        if not required:
            if standbys := [*self._unlisted_standbys, *self.idle_slots]:
                yield (
                    f"PostgreSQL has only asynchronous standbys ({_joined(standbys)}): a failover to one can lose"
                    " commits, which stops the cluster until it is rebuilt; turn on your failover manager's synchronous"
                    " mode, or name one standby in synchronous_standby_names and promote only that one"
                )
        elif others := self._listed_non_standbys:
            yield (
                f"synchronous_standby_names lets {_joined(others)} confirm commits in place of a standby, but a WAL"
                " archiver or a logical subscriber cannot be promoted; list only standbys, each by a name of its own"
            )
        elif len(candidates) > required and not self.requirement.is_quorum:
            yield (
                f"PostgreSQL waits for only {required} of the standbys {_joined(candidates)}, so the "
                "rest are asynchronous: a failover to one can lose commits, which stops the "
                "cluster until it is rebuilt; begin synchronous_standby_names with FIRST "
                f"{len(candidates)} to wait for all, or list only the standby that you would "
                "promote"
            )

    def _blockage(self) -> str:
        """Returns why no commit can complete, with the remedy; empty if enough receivers can confirm."""
        required = self.requirement.count
        connected = len(self._listed_standbys) + len(self._listed_non_standbys)
        if connected >= required:
            return ""
        # The connected candidates come first, so the rest are away.
        away = _joined(self._candidates[connected:])
        away_note = f" (not connected: {away})" if away else ""
        return (
            f"PostgreSQL commits nothing, because it waits for {required} of its standbys and {connected} can confirm"
            f"{away_note}; start a standby, or correct synchronous_standby_names"
        )

    def _failover_advice(self, basis: Basis) -> str:
        """Returns a sentence on which standbys are safe to promote; empty if there is nothing to say."""
        required, candidates = self.requirement.count, self._candidates
        if not required:
            unlisted = _joined(self._unlisted_standbys)
            if not unlisted:
                return ""
            return f"A failover to {unlisted} can lose commits, and then needs a rebuild."
        if self._listed_non_standbys or len(candidates) < required:
            return ""  # `_standby_warnings` and `_blockage` report these two faults.
        # Being listed does not prove that a standby has every commit. It may lack the commits from
        # before it was listed, until it has confirmed a later one. `basis` is NEITHER until then.
        if basis is Basis.NEITHER or not self.is_synchronous:
            return "No standby is known to have every commit, so a failover may need a rebuild."
        if len(candidates) == required:
            return f"A failover is safe only to {_joined(candidates, ' or ')}."
        tolerable_loss = "no standby is" if required == 1 else f"fewer than {required} standbys are"
        return (
            f"A failover is safe only to the standby with the most WAL among {_joined(candidates)},"
            f" and only if {tolerable_loss} lost with the primary."
        )


def _joined(names: Iterable[str], separator: str = ", ") -> str:
    return separator.join(sorted(names)[:_MAX_NAMES])
