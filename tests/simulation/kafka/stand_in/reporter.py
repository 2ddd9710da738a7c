"""The plugin's reports of a broker."""

import asyncio
import time
from contextlib import suppress

from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer_core.upgrade.level import LATEST_LEVEL

from simulation.kafka.stand_in.calls import FAILURES
from simulation.kafka.stand_in.log import now_ms

_INTERVAL_S, _MIN_PAUSE_S = 5, 0.5
_RELEASE = "4.4.0"
_SHIELDS = (
    "KAFKA-16780",
    "KAFKA-20732",
    "discarded-producer-snapshot",
    "outdated-copied-offset",
    "tiering-enabled-again",
)


def _log_of(leader):
    partition, is_ready = leader.partition, leader.view.is_ready
    waiting, active = leader.uncopied() if is_ready else [], partition.segments[-1]
    first = [*waiting, active][0].base
    oldest_epoch = min(partition.epochs(first - 1 if is_ready else 0))
    lag_bytes = sum(len(each.data) for each in waiting)
    log = pb.ReportedLog(
        leader_epoch=leader.epoch,
        log_start_offset=partition.start,
        local_log_start_offset=partition.local_start,
        last_stable_offset=partition.end,
        active_offset=active.base,
        highest_remote_offset=first - 1 if is_ready and first > partition.start else -1,
        local_only_bytes=lag_bytes + len(active.data),
        copy_lag_bytes=lag_bytes,
        copy_lag_segments=len(waiting),
        copy_lag_ms=now_ms() - waiting[0].max_timestamp_ms if waiting else 0,
        latest_epochs={k: v for k, v in partition.epochs().items() if k >= oldest_epoch},
    )
    if is_ready and (gap := leader.view.gap()):
        log.gap_start_offset, log.gap_end_offset = gap.start, gap.stop
    return log


def _lineage(log):
    return log and (log.leader_epoch, log.log_start_offset, dict(log.latest_epochs))


class Reporter:
    """Sends each report relative to the last one. `led` has the leaders' logs that the service knows, by partition."""

    def __init__(self, broker, calls):
        self.led, self._broker, self._calls = {}, broker, calls
        self._stored, self._revision, self._due_s, self._answered_s = None, 0, 0, None

    def changed(self):
        self._due_s = 0

    async def run(self):
        while True:
            if time.monotonic() >= self._due_s:
                self._due_s = time.monotonic() + _INTERVAL_S
                try:
                    await asyncio.wait_for(self._report(), _INTERVAL_S)
                except FAILURES:
                    self._due_s, self._answered_s = 0, None
            await asyncio.sleep(_MIN_PAUSE_S)

    async def report_stop(self):
        if self._stored:
            self._stored.stopped = True
            with suppress(*FAILURES):
                await self._send(report=self._stored, final_log_starts=self._final_starts({}))

    async def _report(self):
        calls, led = self._calls, {p: _log_of(e) for p, e in self._broker.leaders.items()}
        report, changed = self._measure(led)
        rested_ms = int(1000 * (time.monotonic() - self._answered_s)) if self._answered_s else 0
        whole = {"report": report, "final_log_starts": self._final_starts(led)}
        topic_ids = [each.topic_id for each in report.topics]
        if self._revision:
            calls.claimed.intersection_update(topic_ids)
            await calls.claim(topic_ids)
            if report == self._stored and not whole["final_log_starts"]:
                await self._send_unchanged(rested_ms)
            else:
                relative = {"previous_revision": self._revision, "changed_leaders": changed}
                await self._send(**whole, **relative, rested_ms=rested_ms)
        if not self._revision:
            calls.claimed.clear()
            await calls.claim(topic_ids)
            await self._send(**whole)
        self._stored, self.led, self._answered_s = report, led, time.monotonic()

    async def _send(self, **fields):
        method, request = self._calls.clusters.ReportKafkaBroker, pb.ReportKafkaBrokerRequest
        self._revision = (await self._calls.ask(method, request(**fields))).revision

    async def _send_unchanged(self, rested_ms):
        calls = self._calls
        request = pb.ReportKafkaBrokerUnchangedRequest(
            cluster_id=calls.cluster_id,
            broker_id=calls.broker_id,
            revision=self._revision,
            rested_ms=rested_ms,
        )
        if not (await calls.ask(calls.clusters.ReportKafkaBrokerUnchanged, request)).is_known:
            self._revision = 0

    def _measure(self, led):
        """Returns the report, and the places in it of the leaders that have changed."""
        broker, indexes, changed = self._broker, {}, []
        report = pb.KafkaBrokerReport(
            level=LATEST_LEVEL,
            cluster_id=self._calls.cluster_id,
            broker_id=broker.id,
            reads_only_own_segments=True,
            has_authorizer=False,
            pending_deletions=len(broker.deletions),
            kafka_version=_RELEASE,
            shield_problems=dict.fromkeys(_SHIELDS, ""),
        )
        for partition, view in broker.views.items():
            index = indexes.setdefault(partition.topic, len(indexes))
            if index == len(report.topics):
                report.topics.add(topic_id=partition.id.topic_id, name=partition.id.topic)
            replicas, log = report.topics[index].replicas, led.get(partition)
            if log and _lineage(log) != _lineage(self.led.get(partition)):
                changed.append({"topic": index, "replica": len(replicas)})
            replicas.add(
                partition=partition.number,
                disk_bytes=sum(len(each.data) for each in partition.segments),
                log_end_offset=partition.end,
                loading_ms=0 if view.is_ready else 1,
                led=log,
                failures=broker.leaders[partition].failures() if log else None,
            )
        return report, changed

    def _final_starts(self, still_led):
        existing = set(self._broker.controller.partitions)
        return [
            pb.FinalLogStart(
                topic_id=each.id.topic_id,
                partition=each.number,
                leader_epoch=log.leader_epoch,
                log_start_offset=each.start,
            )
            for each, log in self.led.items()
            if each in existing and each not in still_led and each.start > log.log_start_offset
        ]
