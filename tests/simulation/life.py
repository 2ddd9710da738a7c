"""A life: one topic name with its users, from its first state through a few operations."""

import asyncio
import itertools
import json
import re
import traceback

from simulation import checks
from simulation.machine.world import world
from simulation.model import excuses, rules, statements
from simulation.model.ledger import Fate, Group, Log, Record
from simulation.model.policy import policy_of
from simulation.model.rules import Problem
from simulation.users.client import RefusedError, failure_of
from simulation.users.producer import Producer

_KEYS = 10


class Life:
    """A life.

    Attributes:
        logs: Every topic that has had the name, and the topics of restored segments.
        history: Its state, and then the operations and events.
        is_linked: Its clients use the source of a link.
        is_stranded: That source has records that a promoted topic lacks.
        transaction: The producer and the records of a transaction that may be open.
        interruption: The kind and the number of the call at which the next command is interrupted.
        wishes: Every config, with its value, that its user has asked for.
        former_configs: Those before the last change that `operations/keeping.py` has made.
        circumstances: Further facts for its violations; see `facts`.
    """

    def __init__(self, site, name, state):
        self.site, self.name, self.history = site, name, [state]
        self.logs, self.readers = [Log(name=name)], Group(f"{name}-readers")
        self.application = self.transaction = self.interruption = self.outcome = None
        self.is_linked = self.has_link = self.is_stranded = self.is_over = False
        self.is_verified = True
        self.further_readers = []
        self.claims, self.first_calls, self.numbers = [], [], itertools.count()
        self.wishes, self.circumstances = {("retention.ms", "-1")}, set()
        self.former_configs, self._producer, self._choices = {}, None, {}

    @property
    def log(self):
        """The topic that has the name now, or else the one that had it last."""
        named = (each for each in self.logs if each.name == self.name)
        return max(named, key=lambda each: (each.is_live, each.seen_s))

    @property
    def home(self):
        """The client of the cluster that its users are on."""
        return self.site.source_client if self.is_linked else self.site.client

    @property
    def groups(self):
        return [self.readers, *([self.application.group] if self.application else ())]

    def is_named_in(self, text):
        return bool(re.search(rf"\b{self.name}\b", text))

    def new_record(self, partition=0, *, erasing=None):
        number = next(self.numbers)
        token, key = b"<%b#%d>" % (self.name.encode(), number), b"k%d" % (number % _KEYS)
        record = Record(
            token=token, partition=partition, key=erasing or key, is_tombstone=bool(erasing)
        )
        self.log.records.append(record)
        return record

    async def send(self, records, producer=None):
        """Writes the records of one partition, in a transaction if its producer is given."""
        topic = await self.home.topic(self.name)
        if topic is None or not (self.is_linked or topic.topic_id == self.log.topic.topic_id):
            raise TimeoutError("the topic has changed")
        own, self._producer = self._producer or Producer(self.home), None
        rows = [
            (each.key, None, (("id", each.token),))
            if each.is_tombstone
            else (each.key, each.token, ())
            for each in records
        ]
        first = await (producer or own).send(topic, records[0].partition, rows)
        self._producer = own
        for offset, record in enumerate(records, first):
            record.offset, record.fate = offset, Fate.OPEN if producer else Fate.STORED

    async def write(self, producer=None, records=None):
        """Writes three records to each partition, and adds them to `records`."""
        for number in range(len(self.log.topic.partitions) if self.log.topic else 1):
            batch = [self.new_record(number) for _ in range(3)]
            if producer:
                for record in batch:
                    record.fate, record.is_transactional = Fate.OPEN, True
                records += batch
            await self.send(batch, producer)

    async def resend(self):
        if self._producer:
            await self._producer.resend()

    def move_clients(self):
        self.is_linked, self._producer = False, None

    async def work(self):
        """Lets the users write and read a little. Unless the cluster is impaired, they must succeed."""
        if not self.is_over and (self.log.is_live or self.is_linked):
            await self.insist(lambda s: failure_of(self.write(), s), "the topic takes no writes")
        if self.application and not self.is_over:
            await self.insist(self.application.poll, "the application cannot work")
        for reader in self.further_readers:
            await reader.work()

    async def catch_up(self):
        for reader in self.further_readers:
            await reader.catch_up()

    async def insist(self, attempt, symptom):
        began_s = world.now_s
        while failure := await attempt(3 if self.site.is_impaired else 10):
            if self.site.is_impaired or await self._is_fenced_for_good(failure):
                return
            if await self._has_waited_enough(failure, began_s):
                detail = f"{failure!r}; {self.home.last_errors.get(self.name)}; {self.outcome}"
                self.report(Problem(rules.TRUTH, symptom, detail=detail))
                self.is_over = True
                return
            await asyncio.sleep(3)

    async def _has_waited_enough(self, failure, began_s):
        """Without a finding, nobody would know of anything to wait for."""
        if await self.site.operator.explains_outage(self):
            patience_s = checks.RECOVERY_S
        elif isinstance(failure, RefusedError):
            patience_s = 6
        else:
            patience_s = 40
        if self.is_linked:  # A fence becomes a finding once a killed promotion has lapsed.
            patience_s += 10
        return world.now_s - began_s > patience_s

    async def _is_fenced_for_good(self, failure):
        """Whether the source refuses because a promotion became final after its command was killed."""
        if not (self.is_linked and "TOPIC_AUTHORIZATION_FAILED" in repr(failure)):
            return False
        outcome = await self.site.aquifer("link", "status", self.name, "--json")
        [link] = json.loads(outcome.out)["links"]
        return [row["state"] for row in link["topics"]] == ["promoted"]

    def policy(self, configs):
        """Returns the effect of a topic's configs. A link's copy has no trash for what its source deletes."""
        policy = policy_of(configs, self.site.defaults, self.wishes)
        return policy._replace(is_copied=False) if self.is_linked else policy

    def choice(self, name, value):
        """Returns an argument for a command. In a run that repeats commands, that is the one of the first time."""
        return self._choices.setdefault(name, value) if self.site.repeats else value

    def claim(self, is_done, detail, *, is_success=True):
        self.claims.append(statements.Claim(is_done, is_success, detail, self.history[-1]))

    def is_refusal(self, outcome):
        """Whether a command has failed although nothing disturbed it, and so must have left everything as it was."""
        return bool(outcome.code) and not outcome.interrupted and not self.site.is_impaired

    async def command(self, *words, done=None, is_final=False, first=None, then=None):
        """Runs a command, and holds it to what it says. One that is interrupted is checked, and then repeated.

        Args:
            done: Tells from the last check whether all that was asked has happened.
            is_final: That cannot be undone, so a failure must not hide it.
            first: Tells the model, before each run, what the user asks for.
            then: Tells the model the outcome of each run.
        """
        interruption, self.interruption = self.interruption, None
        for how in (interruption, None) if interruption else (None,):
            was_done = bool(done and done())
            self.claims = [each for each in self.claims if each.operation != self.history[-1]]
            if first:
                first()
            outcome = self.outcome = await self.site.aquifer(*words, life=self, interruption=how)
            self.first_calls = self.first_calls or outcome.calls
            if then:
                then(outcome)
            is_denied = statements.denies_change(outcome.code, outcome.text)
            if done and (outcome.code == 0 or (interruption and not how)):
                self.claim(done, str(outcome))
            elif is_final and not was_done and is_denied:
                self.claim(done, str(outcome), is_success=False)
            if not how or outcome.code == 0:
                break
            await asyncio.sleep(world.chance.uniform(0.3, 4))
            await checks.verify(self, is_midway=True)
            if outcome.code is None or is_denied:
                await self.work()
        return outcome

    def hold_to_promise(self, outcome, deleted):
        if statements.hold_to_promise(outcome.text, deleted):
            self.site.reached["a promise was read"] += 1

    def facts(self, records):
        """Returns what tells the violations of `known_faults.py` from others: its state and steps,
        and what is true of some records.
        """
        facts = {*self.history, *self.circumstances}
        policy = self.log.excused.policies[0]
        if policy.grace_s and policy.is_copied:
            facts.add("has a trash")
        for deletion in filter(None, (each.excused.deletion for each in records)):
            facts.add("deleted with a trash" if deletion.longest_s else "deleted without a trash")
        return frozenset(facts)

    def report(self, problem):
        records = problem.records
        where = ", ".join(f"{e.token.decode()} at {e.partition}/{e.offset}" for e in records[:4])
        subject = f"{self.name} ({', '.join(self.history)}): {where}"
        self.site.report(problem, subject, self.facts(records))

    def forgive(self, problem):
        """Makes sure that a problem is reported once."""
        if problem.rule == rules.GROUPS:
            for group in self.groups:
                group.take(each.token for each in problem.records)
        else:
            for log in self.logs:
                for record in (each for each in problem.records if each in log.records):
                    excuses.write_off(log, record)
        self.claims = [each for each in self.claims if each.detail != problem.detail]
        self.is_stranded &= problem.rule != rules.STATUS
        self.is_over |= not problem.records and problem.rule in (rules.RECORDS, rules.ERASURE)
        self.is_over |= problem.symptom.startswith(
            ("a record is there", "a record is read", "an erased", "it reports a failure")
        )


async def for_each(lives, work):
    """Does some work for all lives at once. An exception ends only its own life."""

    async def guarded(life):
        try:
            await work(life)
        except Exception:
            life.report(Problem(0, "the simulation has failed", detail=traceback.format_exc()))
            life.is_over = True

    await asyncio.gather(*(guarded(life) for life in lives if not life.is_over))
