"""Makes one cut after another under running users, repairs each, and applies rule 6."""

import asyncio
import json
import re
from collections import defaultdict

from aquifer_broker.protocol.versions import ApiKey

from simulation import checks
from simulation.cuts import rule
from simulation.cuts.topology import CLIENT, DATABASE, OPERATOR, STORE, make_cut, role_of
from simulation.cuts.traffic import users_of
from simulation.life import for_each
from simulation.machine.bucket import STORE_HOST
from simulation.machine.database import DATABASE_HOST
from simulation.machine.world import CLIENT_HOST, OPERATOR_HOST, world
from simulation.model.rules import PATHS, Problem

_PACE_S = 3.0
_STATUS_S = 5.0
_MAX_LATE_S = 3.0
_MIN_CUT_S = 15.0
_FLAP_S = 45.0
"""How long a cut lasts that has moved a shard. That is longer than a failed coordinator stays away."""
_OUTSIDE = {
    CLIENT: CLIENT_HOST,
    OPERATOR: OPERATOR_HOST,
    DATABASE: DATABASE_HOST,
    STORE: STORE_HOST,
}


async def try_cuts(site, names):
    trials = _Trials(site)
    await trials.warm_up()
    for name in names:
        await trials.try_cut(name)
        site.reached.update(["operations", f"cut {name.replace('all-', '')}"])
    for user in trials.users:
        user.stop()
    await for_each(site.lives, checks.verify)


class _Trials:
    def __init__(self, site):
        self._site, self._cluster = site, site.cluster
        self._hosts = site.cluster.hosts | _OUTSIDE
        self.users = [user for life in site.lives for user in users_of(life)]
        self._terms, self._group_host = defaultdict(dict), None

    async def warm_up(self):
        """Works until the first records have left the disks, so that reading them is a cold read."""
        for _ in range(2):
            await self._work()
        for life in (each for each in self._site.lives if each.history[0] == "tiered"):
            assert not self._site.places.is_on_disk(life.log, life.log.records[0].token)
        assert not any(each.waiting_s for each in self.users), "a whole cluster is too slow"

    async def try_cut(self, name):
        group = self._site.lives[0].application.group.name
        found = await self._site.client.to_any(ApiKey.FIND_COORDINATOR, 3, key=group, key_type=0)
        self._group_host, labels = found.host, self._labels()
        cut = make_cut(name, self._cluster.names, self._choose)
        for user in self.users:
            user.take_pause_s()
            user.go_on()
        await asyncio.sleep(world.chance.uniform(0, world.chance.choice([0.001, 0.05, 0.3])))

        world.note(f"cut {name} of {cut.suspects}")
        world.cut((self._hosts[source], self._hosts[target]) for source, target in cut.dropped)
        vanished = cut.suspects if name.startswith("host.") else ()
        self._cluster.kill(*vanished)
        await self._observe(cut, f"during {name}", self._await_naming(cut, labels), _MIN_CUT_S)

        world.note(f"repair of {name}")
        world.heal(_MAX_LATE_S)
        await self._cluster.start(*vanished, patience_s=0)
        clearing = self._watch_status(_judge_repair, _STATUS_S, checks.RECOVERY_S)
        await self._observe(cut, f"after {name}", clearing, 0)

    async def _await_naming(self, cut, labels):
        """Brokers do not probe each other, and stateless ones rarely talk.

        A cut between two counts once either has used that path.
        """
        problems = await self._watch_status(
            lambda findings: rule.judge_findings(cut, findings, labels), rule.PATH_S, rule.FINDING_S
        )
        is_between_brokers = [role_of(each) for each in cut.suspects] == ["broker", "broker"]
        is_unused = is_between_brokers and not any(each.holds_data() for each in world.held)
        return [] if is_unused else problems

    async def _observe(self, cut, phase, watching, min_s):
        """Lets the users work until `status` is judged, and each of them has resumed or is well past its bound."""
        status, began_s = asyncio.create_task(watching), world.now_s
        self._terms.clear()
        self._note_terms()
        bounds_s = {each: rule.max_pause_s(cut, each.work) or 0 for each in self.users}
        while (
            not status.done()
            or world.now_s - began_s < min_s
            or any(0 < each.waiting_s < bounds_s[each] + 15 for each in self.users)
        ):
            await self._work()
            if cut.name.startswith("all-broker") and min_s and self._has_shard_moved():
                min_s = _FLAP_S
            if world.now_s - began_s > 2 * checks.RECOVERY_S:
                break
        subject = f"{phase} of {', '.join(cut.suspects)}, at {began_s:.0f} s:"
        pauses_s = {each: each.take_pause_s() for each in self.users}
        longest = max(pauses_s, key=pauses_s.get)
        world.note(f"longest pause {subject} {pauses_s[longest]:.1f} s, {longest.name}")
        stalls = [
            problem._replace(detail=f"{user.name}, {problem.detail}")
            for user, pause_s in pauses_s.items()
            for problem in rule.judge_pause(cut, user.work, pause_s)
        ]
        stalls = [each._replace(detail="; ".join(e.detail for e in stalls)) for each in stalls[:1]]
        for problem in (*stalls, *await status, *rule.judge_terms(cut, self._terms)):
            self._site.report(problem, subject)

    async def _work(self):
        world.calls.clear()
        for user in self.users:
            user.go_on()
        for _ in range(int(_PACE_S)):
            await asyncio.sleep(1)
            self._note_terms()

    async def _watch_status(self, judge, first_s, patience_s):
        """Runs `status` until its findings pass or the time is up, and returns the problems that are left."""
        deadline_s = world.now_s + patience_s
        await asyncio.sleep(first_s)
        while True:
            outcome = await self._site.aquifer("status", "--json")
            findings = json.loads(outcome.out)["findings"]
            world.note(f"status finds {[(each['code'], each['cause']) for each in findings]}")
            if not (problems := list(judge(findings))) or world.now_s >= deadline_s:
                return problems
            await asyncio.sleep(min(_STATUS_S, deadline_s - world.now_s))

    def _note_terms(self):
        query = "SELECT shard, term, address FROM journal_shard WHERE owner <> '' ORDER BY shard"
        for shard, term, address in self._cluster.database.observer.execute(query):
            self._terms[shard][term] = address

    def _has_shard_moved(self):
        return any(len(each) > 1 for each in self._terms.values())

    def _choose(self, names, others):
        """Aims a cut at the replica that was called most, such as a shard's owner.

        Of brokers, it favours the group's coordinator.
        """
        hosts = self._hosts
        if role_of(names[0]) == "broker":
            return world.chance.choice(
                names + [e for e in names if hosts[e] == self._group_host] * 3
            )
        callers = [hosts[each] for each in others or self._cluster.names]
        return max(names, key=lambda name: sum(world.calls[each, hosts[name]] for each in callers))

    def _labels(self):
        """Returns for each host a pattern of the words by which an operator would know it."""
        labels = {name: re.escape(host) for name, host in self._hosts.items()}
        for name in self._cluster.brokers:
            node_id = self._cluster.processes[name].program.config.node_id
            labels[name] += rf"|brokers? (\d+(, | and ))*{node_id}"
        return labels | {DATABASE: "postgresql|database", STORE: "object store"}


def _judge_repair(findings):
    if findings:
        yield Problem(PATHS, "a finding outlasts the repair", detail=str(findings))
