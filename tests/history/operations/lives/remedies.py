"""An operator who runs whatever command `aquifer status` and `aquifer scrub` print. No remedy excuses an intact record."""

import asyncio
import re
import shlex
import time
from collections import Counter, defaultdict

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from history.cluster import RECOVERY_S

_COMMAND = re.compile(r"`aquifer ([^`]+)`")
_PLACEHOLDER = re.compile(r"\b[A-Z_]{3,}\b(?![\w-])")
_TOPIC = re.compile(r"\bt\d+\b")
_WARNINGS = {"expiration_paused", "conversion_stuck", "tiering_paused", "rewrite_stuck"}
# A finding is a violation once it has lasted this long, and been seen this often.
_PATIENCE_S, _ATTEMPTS = 30, 6
_CONVERSION_S = 25


def commands_in(remedy):
    """Those that can be run as they are printed."""
    return [
        shlex.split(each)
        for each in _COMMAND.findall(remedy or "")
        if not _PLACEHOLDER.search(each)
    ]


class Operator:
    """`followed` counts the remedies by the code of their finding."""

    def __init__(self, site):
        self.followed = Counter()
        self._site = site

    async def until_healthy(self, rng):
        """Until `status` passes, and `scrub` of each topic that has lost an object. A topic that cannot be repaired is retired."""
        site, seen = self._site, defaultdict(list)
        deadline = time.monotonic() + 2 * RECOVERY_S
        while findings := await self._findings() or await self._scrubs(rng):
            assert time.monotonic() < deadline, f"the cluster stays unhealthy: {findings}"
            for finding in findings:
                if any(each["topic"].startswith("__") for each in finding["partitions"]):
                    # The cluster's own topics are lost with their disks like any other.
                    for words in commands_in(finding["remedy"]):
                        await site.cluster.aquifer(*words)
                for topic in self._topics_of(finding):
                    topic.note_once(f"{finding['code']}: {finding['cause']}; {finding['remedy']}")
                    times = seen[finding["code"], topic.name]
                    times.append(time.monotonic())
                    if len(times) > _ATTEMPTS and times[-1] - times[0] > _PATIENCE_S:
                        topic.report({f"{finding['code']} stays": [finding["cause"]]})
                        await topic.check_all()
                        await site.retire(topic)
                    elif finding["code"] != "expiration_paused":
                        await self._follow(finding, topic)
            if any(each["code"] == "expiration_paused" for each in findings):
                await self._confirm()
            await asyncio.sleep(2)

    async def end_conversions(self, rng):
        """Waits a while. A pending one is then cancelled, as `conversion_stuck` would propose after five minutes, or gets another round."""
        site, started = self._site, time.monotonic()
        while True:
            await site.describe()
            pending = [each for each in site.topics.values() if each.is_converting]
            limit_s = RECOVERY_S if any(each.is_overdue for each in pending) else _CONVERSION_S
            if not pending or time.monotonic() > started + limit_s:
                break
            await asyncio.sleep(1)
        for topic in pending:
            why = await site.cluster.aquifer("why", topic.name)
            reason = str(why.out and why.document.get("conversion"))
            topic.note(f"still converting: {reason}")
            if topic.is_overdue:
                topic.report({"conversion does not end": [reason]})
            if topic.is_overdue or rng.random() < 0.6:
                await self._look(topic)
                self.followed["conversion_stuck"] += 1
                topic.has_stale_segments |= "compact" in topic.policy
                await topic.alter({"diskless.mode": None})
            topic.is_overdue = topic.is_converting
        await asyncio.sleep(3 * bool(pending))

    async def _findings(self):
        status = await self._site.cluster.aquifer("status")
        await self._site.describe()
        findings = status.document["findings"]
        errors = [each for each in findings if each["severity"] == "error"]
        assert status.code == bool(errors), status
        return errors or [each for each in findings if each["code"] in _WARNINGS]

    async def _scrubs(self, rng):
        findings = []
        for topic in [each for each in self._site.topics.values() if each.needs_scrub]:
            outcome = await self._site.cluster.aquifer("scrub", topic.name)
            report = outcome.document if outcome.out else {}
            # Objects that no segment refers to cost no record.
            if not (
                outcome.code
                and (report.get("remedy") or report.get("errors") or report.get("audit"))
            ):
                topic.needs_scrub, topic.lost_objects = False, []
                continue
            cause = f"scrub fails for {topic.name}: {report['errors'] or report['audit'] or ''}"
            findings.append(
                {"code": "scrub", "cause": cause, "remedy": report["remedy"], "partitions": []}
            )
            if topic.lost_objects and rng.random() < 0.25:
                topic.note("the lost objects are put back")
                self.followed["objects put back"] += 1
                findings[-1]["remedy"] = None
                for each in topic.lost_objects:
                    await asyncio.to_thread(self._site.bucket.put, each)
            topic.lost_objects = []
        return findings

    def _topics_of(self, finding):
        topics = self._site.topics
        if finding["code"] == "expiration_paused":
            return [each for each in topics.values() if EXPIRATION_PAUSED in each.configs]
        names = {each["topic"] for each in finding["partitions"]} | set(
            _TOPIC.findall(finding["cause"])
        )
        return [topics[name] for name in sorted(names & topics.keys())]

    async def _follow(self, finding, topic):
        commands, served = commands_in(finding["remedy"]), set()
        if finding["code"] == "transaction_hanging":
            [where] = finding["partitions"]
            commands = [
                [*commands[0], f"--topic={topic.name}", f"--partition={where['partition']}"]
            ]
            topic.tables[where["partition"]].delete(lambda each: each.is_transactional)
        elif commands := [each for each in commands if topic.name in each]:
            served = await self._look(topic)
        while commands:
            words = commands.pop(0)
            self.followed[finding["code"]] += 1
            outcome = await self._site.cluster.aquifer(*words)
            topic.note(f"aquifer {' '.join(words)} exits with {outcome.code} {outcome.err[-300:]}")
            if "--accept-loss" in words:
                if not (topic.is_harmed or topic.may_lack_reasons):
                    topic.report({"loss reported without a cause": [finding["cause"]]})
                topic.accept_loss(served)
            elif words[0] == "scrub" and outcome.out:
                commands += commands_in(outcome.document["remedy"])

    async def _look(self, topic):
        """What a consumer gets before a remedy, it must also get afterwards. Returns those tokens."""
        served = set()
        for number, table in enumerate(topic.tables):
            reading = await topic.read(number, timeout_s=2)
            if not isinstance(reading, str) and not table.violations(reading):
                topic.note(f"before the remedy, {number} has {len(reading.records)} records")
                table.observe(reading, is_final=False)
                served |= {token for _, token in reading.records}
        return served

    async def _confirm(self):
        self.followed["expiration_paused"] += 1
        outcome = await self._site.cluster.aquifer("metadata", "confirm", "--apply")
        for each in outcome.document["partitions"] if outcome.out else ():
            if each["error"] and (topic := self._site.topics.get(each["topic"])):
                topic.note_once(f"confirm fails: {each['error']}")
