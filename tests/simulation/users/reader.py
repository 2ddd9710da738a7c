"""What share consumers and the consumers of a read replica have in common."""

import asyncio
from abc import ABC, abstractmethod

from simulation import checks
from simulation.machine.world import world
from simulation.model.rules import RECORDS, Problem
from simulation.users.client import failure_of


class Reader(ABC):
    """One of a life's `further_readers`. It stops after its first violation."""

    def __init__(self, life, client):
        self._life, self._client = life, client

    @abstractmethod
    async def read(self, problems):
        """Reads all that it can get, and adds what is wrong to the list."""

    async def work(self):
        """Reads once, also among faults, and reports what is certain."""
        self._report([each for each in await self._problems(3) if not each.patience_s])

    async def catch_up(self):
        """Reads until nothing is in doubt. The cluster must be whole."""
        doubts = {}
        while not self._life.is_over and (problems := await self._problems(10)):
            doubts = {each[:3]: doubts.get(each[:3], world.now_s) for each in problems}
            if due := [e for e in problems if world.now_s - doubts[e[:3]] >= e.patience_s]:
                self._report(due)
                return
            await asyncio.sleep(2)
            if world.now_s - min(doubts.values()) > 5:
                await self._life.site.operator.attend()
                await checks.verify(self._life)

    async def _problems(self, patience_s):
        problems = []
        if failure := await failure_of(self.read(problems), patience_s):
            detail = f"{failure!r}; {self._client.last_errors.get(self._life.name)}"
            symptom = f"a {type(self).__name__} cannot read"
            problems.append(Problem(RECORDS, symptom, (), detail, checks.RECOVERY_S))
        return problems

    def _report(self, problems):
        if problems:
            self._life.further_readers = [e for e in self._life.further_readers if e is not self]
            self._life.report(problems[0])
