"""Decides from PostgreSQL's replication whether commits survive the loss of its machine, and what to advise."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple, Self

_COUNTED: Final = re.compile(r"\s*(any\s+|first\s+)?(\d+)\s*\((.*)\)\s*", re.IGNORECASE | re.DOTALL)
_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')
_EVERY_NAME: Final = "*"
_MAX_NAMES: Final = 10


class Basis(Enum):
    """Why commits are known to survive the loss of the database's machine."""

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
        """Reads a value that PostgreSQL has accepted. A plain list means `FIRST 1`."""
        counted = _COUNTED.fullmatch(setting)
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
    """What every role can see of a primary's replication.

    The state of a standby is hidden from most, so nothing here depends on it.

    Attributes:
        receivers: Those that are connected.
        idle_slots: The physical slots without a connection, which reveal standbys that are away.
    """

    has_fsync: bool
    requirement: Requirement
    receivers: Sequence[Receiver]
    idle_slots: Sequence[str]

    @property
    def is_synchronous(self) -> bool:
        """Whether commits can complete now, and only once a standby has them."""
        impostors, count = len(self._impostors), self.requirement.count
        return self.has_fsync and impostors < count <= impostors + len(self._listed)

    def report(self, basis: Basis) -> DurabilityReport:
        """Returns the advice. Under the operator's statement, the provider chooses the standby, so
        only `fsync` draws a warning.
        """
        warnings = [] if basis is Basis.STATED else list(self._standby_warnings())
        if not self.has_fsync:
            warning = "PostgreSQL has fsync=off: a power failure can destroy it; turn fsync on"
            if basis is Basis.STATED:
                warning += ", or unset AQUIFER_METADATA_DATABASE__DURABLE, which states that it loses no commit"
            warnings.append(warning)
        return DurabilityReport(
            basis=basis,
            failover=self._failover(basis),
            warnings=warnings,
            blockage="" if basis is Basis.STATED else self._blockage(),
        )

    @property
    def _listed(self) -> list[str]:
        """The connected standbys that can confirm a commit."""
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if is_standby and lists(name)]

    @property
    def _impostors(self) -> list[str]:
        """The other receivers that can confirm a commit."""
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if not is_standby and lists(name)]

    @property
    def _candidates(self) -> list[str]:
        """All that can confirm a commit, including those that are listed but away."""
        present = [*self._listed, *self._impostors]
        known = {_EVERY_NAME, *(name.lower() for name in present)}
        return [*present, *(name for name in self.requirement.names if name.lower() not in known)]

    @property
    def _unlisted(self) -> list[str]:
        lists = self.requirement.lists
        return [name for name, is_standby in self.receivers if is_standby and not lists(name)]

    def _standby_warnings(self) -> Iterator[str]:
        """Yields no warning for unlisted standbys or a quorum, which failover managers such as
        Patroni set up and respect.
        """
        count, candidates = self.requirement.count, self._candidates
        if not count:
            if standbys := [*self._unlisted, *self.idle_slots]:
                yield (
                    f"PostgreSQL has only asynchronous standbys ({_joined(standbys)}): a failover to one can lose"
                    " commits, which stops the cluster until it is rebuilt; turn on your failover manager's synchronous"
                    " mode, or name one standby in synchronous_standby_names and promote only that one"
                )
        elif impostors := self._impostors:
            yield (
                f"synchronous_standby_names lets {_joined(impostors)} confirm commits in place of a standby, but a WAL"
                " archiver or a logical subscriber cannot be promoted; list only standbys, each by a name of its own"
            )
        elif len(candidates) > count and not self.requirement.is_quorum:
            yield (
                f"PostgreSQL waits for only {count} of the standbys {_joined(candidates)}, so the "
                "rest are asynchronous: a failover to one can lose commits, which stops the "
                "cluster until it is rebuilt; begin synchronous_standby_names with FIRST "
                f"{len(candidates)} to wait for all, or list only the standby that you would "
                "promote"
            )

    def _blockage(self) -> str:
        count, present = self.requirement.count, len(self._listed) + len(self._impostors)
        if present >= count:
            return ""
        away = _joined(self._candidates[present:])
        return (
            f"PostgreSQL commits nothing, because it waits for {count} of its standbys and {present} can confirm"
            f"{away and f' (not connected: {away})'}; start a standby, or correct synchronous_standby_names"
        )

    def _failover(self, basis: Basis) -> str:
        count, candidates = self.requirement.count, self._candidates
        if not count:
            unlisted = _joined(self._unlisted)
            return (
                unlisted and f"A failover to {unlisted} can lose commits, and then needs a rebuild."
            )
        if self._impostors or len(candidates) < count:
            return ""
        # A listed standby lacks what was committed while the list was empty, until it has confirmed a later commit.
        if basis is Basis.NEITHER or not self.is_synchronous:
            return "No standby is known to have every commit, so a failover may need a rebuild."
        if len(candidates) == count:
            return f"A failover is safe only to {_joined(candidates, ' or ')}."
        spare = "no standby is" if count == 1 else f"fewer than {count} standbys are"
        return (
            f"A failover is safe only to the standby with the most WAL among {_joined(candidates)},"
            f" and only if {spare} lost with the primary."
        )


def _joined(names: Iterable[str], separator: str = ", ") -> str:
    return separator.join(sorted(names)[:_MAX_NAMES])
