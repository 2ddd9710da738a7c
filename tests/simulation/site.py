"""One run: a cluster with its lives and its operator, and what was found there."""

import asyncio
import math
import time
from collections import Counter
from contextlib import contextmanager

from aquifer_broker.protocol.versions import ApiKey

from simulation import ending, states
from simulation.cluster import LAYOUTS, SOURCE, Cluster
from simulation.life import Life, for_each
from simulation.machine.terminal import CRASHED, run_command
from simulation.machine.world import world
from simulation.model import excuses, rules
from simulation.model.ledger import calm
from simulation.operations.settings import COORDINATED
from simulation.places import Places, tokens_in
from simulation.report import Violation
from simulation.users.application import RESULTS
from simulation.users.client import Client, used_apis
from simulation.users.library import library_of
from simulation.users.operator import Operator


class Site:
    """A run's clusters.

    Attributes:
        impaired_s: When the round's first event came; infinite while the cluster is whole.
        damaged: The names of topics that may have lost an object. A cache can hide that until a scrub.
        defaults: What the operator has set for the whole cluster, under the names of topic configs.
        events: Those since the cluster was last whole.
        repairs: Coroutine functions that end what those events have left.
        watchers: Tasks that events have started, and that end with the run.
        circumstances: Facts for every later violation; see `Life.facts`.
        interruption: How the commands of events are interrupted, if at all.
        clock_lead_s: How far a clock has been ahead. Erasures may be that much later.
        reached: Counts what has been tried. `report.py` compares that with what can be.
    """

    def __init__(self, plan, cluster=None):
        self.cluster = cluster or Cluster(LAYOUTS[plan.layout], plan.store_faults)
        self.source = Cluster(SOURCE)
        self.client, self.source_client = Client(self.cluster), Client(self.source)
        self.places, self.operator = Places(self.cluster), Operator(self)
        self.backup, self.interruption = world.root / "backup", plan.interruption
        self.lives, self.violations, self.reached = [], [], Counter()
        self.impaired_s, self.is_rebuilding, self.operations = math.inf, False, None
        self.damaged, self.defaults, self.circumstances = {}, {}, set()
        self.events, self.repairs, self.watchers = [], [], []
        self.replica, self.clock_lead_s = None, 0
        self.is_random, self.repeats = plan.overlaps, plan.repeats

    @property
    def is_impaired(self):
        return self.impaired_s < math.inf

    @property
    def logs(self):
        return [log for life in self.lives for log in life.logs]

    async def begin(self):
        await self.cluster.begin()
        await states.create(self.client, RESULTS, COORDINATED, [None])

    async def add_lives(self, names):
        """Returns new lives, each in its state."""
        if not self.source.processes and any(states.STATES[each].has("link") for each in names):
            await self.source.begin()
        lives = [Life(self, f"t{n}", each) for n, each in enumerate(names, len(self.lives))]
        self.lives += lives

        async def prepare(life):
            try:
                await asyncio.wait_for(states.prepare(life), 180)
            except TimeoutError:
                raise AssertionError(f"{life.name} does not get {life.history}") from None

        await asyncio.gather(*map(prepare, lives))
        await self.operator.attend()
        return lives

    async def aquifer(self, *words, life=None, interruption=None, is_chosen=None):
        """Runs a command. An `interruption` is a kind, and the number of a call unless `is_chosen` chooses that."""
        kind, number = interruption or (None, 0)
        options = [
            f"--{each}={self.cluster.endpoints(each)}"
            for each in ("metadata", "storage", "manager")
        ]
        library = library_of(self.source if life and life.is_linked else self.cluster)
        is_chosen = is_chosen or (lambda calls: len(calls) == number)
        if words[:2] == ("metadata", "confirm") and "--apply" in words:
            for log in life.logs if life else self.logs:
                excuses.ask_to_expire(log)
        if words[:2] == ("trash", "restore") and "--as" not in words:
            for log in (each for each in self.logs if each.name in words):
                excuses.ask_to_restore(log)
        outcome = await run_command(words, options, library, kind, is_chosen)
        if life and outcome.code != 0:
            excuses.command_failed(life.logs)
        if words[0] != "status":
            world.note(str(outcome))
        self.reached[f"command {' '.join(words[:2])}"] += 1
        used_apis.update(ApiKey(name).name for name, _ in outcome.calls if isinstance(name, int))
        if outcome.code == CRASHED:
            (life or self).report(
                rules.Problem(rules.TRUTH, "a command crashes or hangs", detail=str(outcome))
            )
        return outcome

    async def insist(self, *words, patience_s=0):
        """Runs a command for the whole cluster, and repeats it for a while if it ends without a report.

        With an interruption, it is first interrupted at each of its calls in turn, and at the first three of a poll.
        """
        tried, success = set(), None

        def is_new(calls):
            return calls[-1][1] < 4 and calls[-1] not in tried

        while self.interruption:
            outcome = await self.aquifer(
                *words, interruption=(self.interruption, 0), is_chosen=is_new
            )
            success = outcome if outcome.code == 0 else success
            if not outcome.interrupted:
                break
            tried.add(outcome.interrupted)
            self.reached.update(
                ["operations", f"interrupted {' '.join(words[:2])} by {self.interruption}"]
            )
        deadline_s = world.now_s + patience_s
        while not success:
            outcome = await self.aquifer(*words)
            if outcome.out or world.now_s >= deadline_s:
                return outcome
            await asyncio.sleep(3)
        return success

    def impair(self):
        self.impaired_s = min(self.impaired_s, time.time())
        calm.stop()

    async def operations_done(self):
        if self.operations:
            await asyncio.wait([self.operations])

    async def recover(self):
        """Ends what the round's events have left. The broker that went down last returns first."""
        cluster = self.cluster
        await self.repair()
        await cluster.start(*cluster.services, patience_s=5)
        for number, name in enumerate(cluster.down[::-1]):
            await asyncio.sleep(3 * bool(number))
            await cluster.start(name, patience_s=10)
        await cluster.start(*cluster.names)
        self.impaired_s = math.inf
        self.events.clear()
        calm.resume()

    async def repair(self):
        self.cluster.end_stalls()
        while self.repairs:
            await self.repairs.pop()()

    async def until_healthy(self):
        await self.operator.until_healthy()
        if lives := [each for each in self.lives if each.further_readers]:
            await for_each(lives, Life.catch_up)

    async def finish(self):
        await ending.finish(self, ending.restore_all)

    @contextmanager
    def harming_disks(self, *, is_power_cut=False):
        """Tells the model what the block, which must not wait, destroys on the brokers' disks."""
        with excuses.disaster(self.logs, self.places.survey, is_power_cut=is_power_cut) as harmed:
            yield
        if not is_power_cut:
            excuses.disk_replaced(self.logs)
        for life in self.lives:
            for log in (each for each in life.logs if each in harmed):
                excuses.log_start_lost(log)
                for group in life.groups:
                    excuses.log_truncated(group)

    def lose_object(self, key):
        world.note(f"{key} is lost")
        self.damaged[RESULTS] = None
        tokens = tokens_in(self.cluster.bucket.objects[key][0])
        logs = [log for log in self.logs if any(each.token in tokens for each in log.records)]
        self.damaged |= dict.fromkeys(log.name for log in logs)
        with excuses.disaster(logs, self.places.survey):
            del self.cluster.bucket.objects[key]

    @contextmanager
    def losing_region(self):
        """Tells the model what the block, which must not wait, destroys in the bucket and on the disks."""
        self.damaged |= dict.fromkeys([RESULTS, *(log.name for log in self.logs)])
        with excuses.disaster(self.logs, self.places.survey, is_rebuilt=True):
            yield
        excuses.disk_replaced(self.logs)

    def database_lost(self, lost_s, manifest, *, is_bucket_behind):
        """Tells the model of a rebuild, which has found that cluster manifest."""
        survey = self.places.survey
        for life in self.lives:
            life.claims = []
            excuses.database_lost(life.logs, lost_s, manifest, survey)
            if is_bucket_behind:
                excuses.last_changes_lost(life.logs, life.groups, lost_s, manifest, survey)

    def report(self, problem, subject="the cluster", facts=()):
        detail = f"{subject} {problem.detail}"
        self.violations.append(
            Violation(problem.rule, problem.symptom, detail, sorted({*facts, *self.circumstances}))
        )
        world.note(str(self.violations[-1]))
