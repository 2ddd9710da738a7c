"""A life: one topic name with its users, from its first state through a few operations."""

import asyncio
import itertools
import json
import re
import time
import traceback
from collections.abc import Callable
from typing import NamedTuple

from aquifer_core.config.topic import is_coordinated

from simulation import checks, rules
from simulation.ledger import GRACE_S, Fate, Group, Log, Record
from simulation.machine.world import world
from simulation.rules import Problem
from simulation.users.client import failure_of
from simulation.users.producer import Producer

_KEYS = 10


class Claim(NamedTuple):
    """What the end of a command or request says about the topic."""

    is_done: Callable[[], bool]
    is_wanted: bool
    symptom: str
    detail: str
    operation: str


class Life:
    """A life.

    Attributes:
        logs: Every topic that has had the name, and the topics of restored segments.
        history: Its state, and then the operations and events.
        is_linked: Its clients use the source of a link.
        is_stranded: That source has records that a promoted topic lacks.
        transaction: The producer and the records of a transaction that may be open.
        interruption: The kind and the number of the call at which the next command is interrupted.
    """

    def __init__(self, site, name, state):
        self.site, self.name, self.history = site, name, [state]
        self.logs, self.readers = [Log(name=name)], Group(f"{name}-readers")
        self.application = self.transaction = self.interruption = self.outcome = None
        self.is_linked = self.has_link = self.is_stranded = self.is_over = False
        self.is_verified = True
        self.claims, self.first_calls, self.numbers = [], [], itertools.count()
        self._producer, self._failed = None, set()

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
        record.facts |= {"written at the source"} if self.is_linked else set()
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
            for record in batch if producer else ():
                record.fate, record.is_transactional = Fate.OPEN, True
                records.append(record)
            await self.send(batch, producer)

    def move_clients(self):
        self.is_linked, self._producer = False, None

    async def work(self):
        """Lets the users write and read a little. Unless the cluster is impaired, they must succeed."""
        if not self.is_over and (self.log.is_live or self.is_linked):
            await self.insist(lambda s: failure_of(self.write(), s), "the topic takes no writes")
        if self.application and not self.is_over:
            await self.insist(self.application.poll, "the application cannot work")

    async def insist(self, attempt, symptom):
        began_s = world.now_s
        while failure := await attempt(3 if self.site.is_impaired else 10):
            if self.site.is_impaired or await self._is_fenced_for_good(failure):
                return
            # Without a finding, nobody would know of anything to wait for.
            is_noticed = await self.site.operator.fails_for(self, attempts=1)
            patience_s = checks.RECOVERY_S if is_noticed else 6 if hasattr(failure, "code") else 40
            # A fence becomes a finding once the request of a killed promotion has lapsed.
            if world.now_s - began_s > patience_s + 10 * self.is_linked:
                detail = f"{failure!r}; {self.home.last_errors.get(self.name)}; {self.outcome}"
                self.report(Problem(rules.TRUTH, symptom, detail=detail))
                self.is_over = True
                return
            await asyncio.sleep(3)

    async def _is_fenced_for_good(self, failure):
        """Whether the source refuses because a promotion became final after its command was killed."""
        if not (self.is_linked and "TOPIC_AUTHORIZATION_FAILED" in repr(failure)):
            return False
        outcome = await self.site.aquifer("link", "status", self.name, "--json")
        [link] = json.loads(outcome.out)["links"]
        return [row["state"] for row in link["topics"]] == ["promoted"]

    def allow_deletion(self, log, records, since_s=None):
        """Notes that a user's wish may delete records, and returns those that were safe until now.

        The manual says that the trash keeps nothing of an untiered topic, and that segments of a compacted one can leave it early.
        """
        is_kept = log.configs.get("remote.storage.enable") == "true" and not log.was_compacted
        keep_s, places = GRACE_S * (is_kept and not self.is_linked), self.site.places
        allowed = [each for each in records if each.kept_until_s is None]
        for record in allowed:
            record.kept_until_s = (since_s or time.time()) + keep_s
            place = "merged" if places.is_merged(record.token) else "tiered"
            record.facts |= {place if places.is_tiered(record.token) else "untiered"}
        return allowed

    def claim(self, is_done, detail, *, is_wanted=True):
        symptom = "it reports success" if is_wanted else "it reports a failure"
        self.claims.append(
            Claim(is_done, is_wanted, f"{symptom} wrongly", detail, self.history[-1])
        )

    async def command(self, *words, done=None, is_final=False, deletes=(), then=None):
        """Runs a command, and holds it to what it says. One that is interrupted is checked, and then repeated.

        Args:
            done: Tells from the last check whether all that was asked has happened.
            is_final: That cannot be undone, so a failure must not hide it.
            deletes: The records that it is meant to delete.
            then: Updates the ledger with the outcome of each run.
        """
        interruption, self.interruption, log = self.interruption, None, self.log
        allowed, was_done = self.allow_deletion(log, deletes), bool(done and done())
        for how in (interruption, None) if interruption else (None,):
            self.claims = [each for each in self.claims if each.operation != self.history[-1]]
            outcome = self.outcome = await self.site.aquifer(*words, life=self, interruption=how)
            self._failed |= {f"{' '.join(words[:2])} failed"} if outcome.code != 0 else set()
            self.first_calls = self.first_calls or outcome.calls
            self._hold_to_promise(allowed, outcome.text)
            if then:
                then(outcome)
            if done and (outcome.code == 0 or (interruption and not how)):
                self.claim(done, str(outcome))
            elif is_final and not was_done and not rules.admits_change(outcome):
                self.claim(done, str(outcome), is_wanted=False)
            if not how or outcome.code == 0:
                break
            await self._check_interrupted(outcome)
            was_done = bool(done and done())
        if outcome.code and not interruption and not self.site.is_impaired:
            for record in allowed:
                record.kept_until_s = None
        return outcome

    async def _check_interrupted(self, outcome):
        await asyncio.sleep(world.chance.uniform(0.3, 4))
        await checks.verify(self, is_midway=True)
        if outcome.code is None or not rules.admits_change(outcome):
            await self.work()

    def _hold_to_promise(self, records, text):
        if (keep_s := rules.promised_s(text)) is not None:
            for record in records:
                is_lost = "lost for good" in text and "untiered" in record.facts
                record.kept_until_s = time.time() + keep_s * (not is_lost)
                record.facts |= {"promised"}

    def report(self, problem):
        log, records = self.log, problem.records
        facts = {*self.history, *self._failed, *(fact for each in records for fact in each.facts)}
        facts |= {"merged" for each in log.records if self.site.places.is_merged(each.token)}
        facts |= {"compacted"} if log.was_compacted else set()
        facts |= {"lost records"} if any(each.has_lost_records for each in self.logs) else set()
        ages_ms = [1000 * (time.time() - each.written_s) for each in records]
        is_old = 0 <= int(log.configs.get("retention.ms", -1)) < min(ages_ms, default=0)
        facts |= {"older than the retention"} if is_old else set()
        where = ", ".join(
            f"{each.token.decode()} at {each.partition}/{each.offset}" for each in records[:4]
        )
        self.site.report(problem, f"{self.name} ({', '.join(self.history)}): {where}", facts)

    def forgive(self, problem):
        """Makes sure that a problem is reported once."""
        for group in self.groups if problem.rule == rules.GROUPS else ():
            group.take(each.token for each in problem.records)
        for log in self.logs if problem.rule != rules.GROUPS else ():
            for record in (each for each in problem.records if each in log.records):
                # After a lost region, nothing remembers the records that had reached no segment.
                is_forgotten = record.disaster and record.may_move
                log.has_lost_records |= record.kept_until_s is None and not is_forgotten
                record.give_up()
        self.claims = [each for each in self.claims if each.detail != problem.detail]
        self.is_stranded &= problem.rule != rules.STATUS
        self.is_over |= not problem.records and problem.rule == rules.RECORDS
        self.is_over |= problem.symptom.startswith(
            ("a record is there", "a record is read", "an erased", "it reports a failure")
        )

    def lose_disks(self, harmed):
        """Excuses the untiered records of each partition whose in-sync replicas are all among the harmed brokers."""
        for log in (each for each in self.logs if each.topic and not is_coordinated(each.configs)):
            hit = {e.partition_index for e in log.topic.partitions if harmed >= set(e.isr_nodes)}
            # Replicas may have moved since the last reading.
            isrs = enumerate(self.site.cluster.isrs(log.topic.topic_id))
            hit |= {number for number, isr in isrs if isr and harmed >= set(isr)}
            for record in (each for each in log.records if each.partition in hit):
                if not self.site.places.segments(record.token):
                    record.disaster = record.disaster or "disks"
            if hit and self.application:
                self.application.allow_repeats()

    def lose_database(self, unmirrored_s):
        """Excuses what the manual says of a rebuild: settings, offsets and deletions go back, and the last records can move."""
        self.claims = []
        for group in self.groups:
            group.take(group.ever_passed)
        if self.application:
            self.application.allow_repeats()
        for log in self.logs:
            log.may_be_deleted |= bool(log.origin)
            log.is_erased &= log.erased_s < unmirrored_s
            for record in log.records:
                record.may_move |= record.written_s > unmirrored_s
                record.is_audited = False


async def for_each(lives, work):
    """Does some work for all lives at once. An exception ends only its own life."""

    async def guarded(life):
        try:
            await work(life)
        except Exception:
            life.report(Problem(0, "the simulation has failed", detail=traceback.format_exc()))
            life.is_over = True

    await asyncio.gather(*(guarded(life) for life in lives if not life.is_over))
