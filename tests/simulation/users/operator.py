"""An operator who runs `aquifer status`, and then whatever commands its errors print. No remedy excuses a record."""

import asyncio
import json
import re
import shlex

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.concurrency.shielding import shielded

from simulation.checks import RECOVERY_S
from simulation.machine.world import world
from simulation.model import excuses, rules
from simulation.model.ledger import Fate
from simulation.users.client import TIMEOUT, failure_of

_COMMAND = re.compile(r"`aquifer ([^`]+)`")
_PLACEHOLDER = re.compile(r"\b[A-Z_]{3,}\b(?![\w-])")
_LIFE = re.compile(r"\bt\d+\b")
_BETTER_REPLICA = re.compile(r"broker (\d+) still has offsets \S+ of (\S+)-(\d+) on its disk")
_AT_THE_SOURCE = ("link_", "source_written")
"""Findings whose remedy is not a command."""


def commands_in(text):
    """Returns the commands of a remedy that can be run as they are printed."""
    printed = _COMMAND.findall(text or "")
    return [shlex.split(each) for each in printed if not _PLACEHOLDER.search(each)]


def _topics_of(finding):
    return sorted(
        {*(each["topic"] for each in finding["partitions"]), *_LIFE.findall(finding["cause"])}
    )


class Operator:
    """`noticed_s` says, by topic and partition, when the operator was last told of a loss there."""

    def __init__(self, site):
        self.noticed_s = {}
        self._site, self._visit = site, None
        self._errors, self._ignored = [], set()

    async def attend(self):
        """Looks once, and returns the errors. Callers that come together share a visit."""
        if self._visit is None or self._visit.done():
            self._visit = asyncio.create_task(self._attend())
        return await shielded(self._visit)

    async def finds(self, code, topic_name):
        """Whether `status` fails with a certain finding about a topic."""
        return any(e["code"] == code and topic_name in _topics_of(e) for e in await self.attend())

    async def explains_outage(self, life):
        """Whether `status` fails for the whole cluster or for a life's topics, so that its users
        know what they wait for.
        """
        named = [_topics_of(each) for each in await self.attend()]
        return any(not topics or any(map(life.is_named_in, topics)) for topics in named)

    async def until_healthy(self):
        """Attends until `status` passes and every replica is back in sync."""
        deadline_s = world.now_s + RECOVERY_S
        while True:
            errors = [each for each in await self.attend() if self._is_open(each)]
            if not (errors or self._is_catching_up) or world.now_s > deadline_s:
                break
            await asyncio.sleep(2)
        for finding in errors:
            self._ignored.add((finding["code"], *_topics_of(finding)))
            problem = rules.Problem(rules.TRUTH, f"{finding['code']} stays", detail=str(finding))
            lives = [e for e in self._site.lives if any(map(e.is_named_in, _topics_of(finding)))]
            if lives:
                lives[0].report(problem)
            else:
                self._site.report(problem)

    def _is_open(self, finding):
        is_ignored = (finding["code"], *_topics_of(finding)) in self._ignored
        return not (is_ignored or finding["code"].startswith(_AT_THE_SOURCE))

    async def _attend(self):
        await asyncio.sleep(0.5)
        logs = [log for log in self._site.logs if log.is_live and not log.excused.may_be_deleted]
        stored = [each for log in logs for each in excuses.auditable(log)]
        outcome = await self._site.aquifer("status", "--json")
        if not self._site.is_impaired:
            excuses.audited(stored)
        findings = json.loads(outcome.out)["findings"]
        world.note(
            f"status finds {[(each['code'], each['cause'], each['remedy']) for each in findings]}"
        )
        self._is_catching_up = any(e["code"] == "partition_under_replicated" for e in findings)
        before, self._errors = self._errors, [e for e in findings if e["severity"] == "error"]
        assert outcome.code == bool(self._errors), outcome
        self.noticed_s |= dict.fromkeys(rules.damaged_partitions(findings), world.now_s)
        if self._site.is_impaired:
            return self._errors
        lasting = {(each["code"], *_topics_of(each)) for each in before}
        for finding in self._errors:
            key = (finding["code"], *_topics_of(finding))
            if key[1:] and key in lasting and self._is_open(finding):
                await self._follow(finding)
        return self._errors

    async def _follow(self, finding):
        commands = commands_in(finding["remedy"])
        if finding["code"] == "log_missing":
            await self._give_up_logs(*commands)
            return
        if finding["code"] == "transaction_hanging":
            [where] = finding["partitions"]
            place = f"--topic={where['topic']}", f"--partition={where['partition']}"
            verb = self._decide(finding, where)
            commands = [[*each, *place] for each in commands if verb in each]
        await self.run(commands)

    async def _give_up_logs(self, words):
        """Gives up the logs that are still missing although every disk is back.

        The command lists them all, and a finding only five.
        """
        outcome = await self._site.aquifer(*words, "--apply", "--json")
        for log in json.loads(outcome.out)["logs"] if outcome.code == 0 else ():
            self.noticed_s[log["topic"], log["partition"]] = world.now_s

    async def run(self, commands):
        """Runs commands, and the further scrubs that a scrub prints."""
        for words in commands:
            outcome = await self._site.aquifer(*words)
            if better := _BETTER_REPLICA.search(outcome.text):
                first, name, number = int(better[1]), better[2], int(better[3])
                topic = await self._site.client.topic(name)
                replicas = topic.partitions[number].replica_nodes
                await self.reassign(name, number, sorted(replicas, key=first.__ne__))
                await asyncio.sleep(3)
                await self._site.aquifer("scrub", name, "--heal")
            elif "--accept-loss" in words:
                self._note_acceptance(words)
            elif words[0] == "scrub":
                commands += (
                    e for e in commands_in(outcome.text) if "scrub" in e and e not in commands
                )

    def _note_acceptance(self, words):
        """The operator accepts only a loss that `status` or a scrub has shown, and no finding remains of it."""
        name, *named = (each for each in words[1:] if not each.startswith("-"))
        logs = [log for log in self._site.logs if log.name == name]
        numbers = [int(each) for each in named if each.isdigit()]
        for log in logs:
            excuses.loss_accepted(log, self._site.places.survey, numbers)
        for number in numbers or {each.partition for log in logs for each in log.records}:
            self.noticed_s[name, number] = world.now_s

    async def reassign(self, name, number, replicas):
        """Reassigns a partition, and asks for its preferred leader. Returns whether the first was accepted."""
        ask = self._site.client.to_any
        topics = [{"name": name, "partitions": [{"partition_index": number, "replicas": replicas}]}]
        moved = ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout=TIMEOUT)
        failure = await failure_of(moved, 4)
        places = [{"topic": name, "partitions": [number]}]
        await failure_of(ask(ApiKey.ELECT_LEADERS, 1, election_type=0, topic_partitions=places), 2)
        return not failure

    def _decide(self, finding, where):
        """Asks the application whether it wanted to commit or to abort a hanging transaction."""
        offset = int(re.search(r"at offset (\d+)", finding["cause"])[1])
        place, is_in_trash = (True, where["partition"], offset), "in the trash" in finding["cause"]
        found = [
            (life, each)
            for life in self._site.lives
            for log in life.logs
            if log.topic and log.name == where["topic"] and log.is_live is not is_in_trash
            for each in log.records
            if (each.is_transactional, each.partition, each.offset) == place
        ]
        if not found:
            return "abort"
        life, first = found[-1]
        for problem in rules.judge_hanging(first):
            life.report(problem)
        return "commit" if first.fate in (Fate.STORED, Fate.UNKNOWN) else "abort"
