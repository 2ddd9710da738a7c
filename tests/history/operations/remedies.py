"""An operator who knows only what `aquifer status` and `aquifer scrub` print."""

import asyncio
import re
import shlex
import time
from collections import Counter

from history.cluster import RECOVERY_S

# ruff: noqa: T201

_COMMAND = re.compile(r"`aquifer (?!trash list)([^`]+)`")


class Operator:
    """`followed` counts the remedies by the code of their finding."""

    def __init__(self, site):
        self.followed = Counter()
        self._site = site
        self._rebuilds = 0
        self._remedies = {
            "offsets_missing": self._accept_loss,
            "offsets_unreadable": self._accept_loss,
            "log_start_rose": self._accept_loss,
            "log_end_fell": self._accept_loss,
            "transaction_hanging": self._end_transaction,
            "defaults_disputed": self._correct_settings,
            "expiration_paused": self._confirm,
            "tiering_paused": self._run_printed,
        }

    async def until_healthy(self):
        """Follows remedies until both commands succeed. Each has its own deadline. Other findings must pass by themselves."""
        deadline, causes = time.monotonic() + 2 * RECOVERY_S, set()
        while findings := await self._findings():
            assert time.monotonic() < deadline, f"the remedies do not work: {findings}"
            if known := next((each for each in findings if each["code"] in self._remedies), None):
                print(f"      {known['code']}: {known['cause']}", flush=True)
                self.followed[known["code"]] += 1
                await self._remedies[known["code"]](known)
                if known["cause"] not in causes:
                    causes.add(known["cause"])
                    deadline = time.monotonic() + 2 * RECOVERY_S
            else:
                await asyncio.sleep(1)
        self._rebuilds = self._site.ledger.rebuilds

    async def _findings(self):
        status = await self._site.cluster.aquifer("status")
        findings = status.document["findings"]
        errors = [each for each in findings if each["severity"] == "error"]
        assert status.code == bool(errors), status
        for topic in () if errors else sorted(self._site.to_scrub):
            scrub = await self._site.cluster.aquifer("scrub", topic)
            remedy = scrub.out and scrub.document.get("remedy")
            # Objects that no segment refers to cost no record.
            if scrub.code and (
                remedy
                or not scrub.out
                or scrub.document.get("errors", True)
                or scrub.document["audit"]
            ):
                code = "offsets_unreadable" if remedy else "scrub"
                return [
                    {
                        "code": code,
                        "cause": f"scrub fails for {topic}",
                        "remedy": remedy,
                        "outcome": scrub,
                    }
                ]
            self._site.to_scrub.remove(topic)
        return errors or [each for each in findings if each["code"] in self._remedies]

    async def _run_printed(self, finding):
        return await self._site.cluster.aquifer(
            *shlex.split(_COMMAND.findall(finding["remedy"])[0])
        )

    async def _accept_loss(self, finding):
        outcome = await self._run_printed(finding)
        if outcome.out and "topic" in outcome.document:
            self._site.ledger.accept_loss(outcome.document["topic"])

    async def _confirm(self, _):
        await self._site.cluster.aquifer("metadata", "confirm", "--apply")

    async def _correct_settings(self, _):
        cluster = self._site.cluster
        for number in self._site.added:
            await cluster.broker(number).stop()
            with (cluster.settings.data_dir / f"broker-{number}.properties").open("a") as file:
                file.write("log.retention.ms=-1\nlog.retention.bytes=-1\n")
            await cluster.broker(number).start()
        await asyncio.sleep(1)

    async def _end_transaction(self, finding):
        """Commits what another partition shows as committed. The abort of anything else is the price of a lost outcome."""
        site, ledger = self._site, self._site.ledger
        [where], start = (
            finding["partitions"],
            int(re.search(r"at offset (\d+)", finding["cause"])[1]),
        )
        place = where["topic"], where["partition"]
        is_rebuilt = ledger.rebuilds > self._rebuilds
        if not is_rebuilt:
            site.cluster.report(
                "an outcome is lost although the database is intact", [finding["cause"]]
            )
        stored = await asyncio.to_thread(
            site.applications.read_tail, {place: start}, "read_uncommitted"
        )
        tokens = [token for token in stored if ledger.sent[token].attempt]
        # Only a rebuild can join several transactions to one that hangs.
        tokens = [
            token
            for token in tokens
            if (attempt := ledger.sent[token].attempt) is ledger.sent[tokens[0]].attempt
            or (is_rebuilt and attempt.rebuilds < ledger.rebuilds)
        ]
        attempts = [ledger.sent[token].attempt for token in tokens]
        others = [ledger.sent[token] for each in reversed(attempts) for token in each.tokens]
        starts = {
            (each.topic, each.partition): each.offset
            for each in others
            if each.offset is not None and each.offset >= 0
        }
        visible = set(
            await asyncio.to_thread(site.applications.read_tail, starts, "read_committed")
        )
        commit = bool(attempts) and all(visible.intersection(each.tokens) for each in attempts)
        if not commit:
            ledger.excused.update(tokens)
        words = shlex.split(_COMMAND.findall(finding["remedy"])[commit])
        await site.cluster.aquifer(*words, f"--topic={place[0]}", f"--partition={place[1]}")
