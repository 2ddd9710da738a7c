"""When the manager audits, and what it reports."""

import pytest
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.errors import UnavailableError
from aquifer_core.health.audit import OffsetEvidence
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.domain.audit import Audits, Survey
from aquifer_rpc.telemetry.findings import FindingsGauge

WHERE = TopicIdPartition(KafkaUuid.random(), "t", 0)


def audits_of(*surveys):
    remaining, gauge = list(surveys), FindingsGauge()

    async def survey(_):
        if not remaining:
            raise UnavailableError("no metadata")
        return Survey(remaining.pop(0), [])

    return Audits(survey, gauge.record, SystemClock()), gauge


def log(start, *held):
    return {WHERE: OffsetEvidence(tiered=range(start, 100), segments=[(0, each) for each in held])}


async def test_retention_during_an_audit_is_no_loss_and_hides_none():
    audits, gauge = audits_of(
        log(0, range(10, 50), range(60, 100)),
        log(10, range(20, 50), range(60, 100)),
        log(60, range(60, 100)),
    )

    assert (await audits.report("")).gaps == [Gap(0, 50, 60)]
    assert gauge.counts == {("offsets_missing", "error"): 1}
    assert (await audits.report("")).findings == []
    assert gauge.counts == {("offsets_missing", "error"): 0}


async def test_a_large_cluster_gets_the_last_report_unless_an_audit_has_failed_since():
    audits, _ = audits_of(
        {
            TopicIdPartition(WHERE.topic_id, "t", number): OffsetEvidence(tiered=range(0))
            for number in range(2001)
        }
    )
    await audits.run()

    assert (await audits.report("")).partitions == 2001
    for call in (audits.run, lambda: audits.report("")):
        with pytest.raises(UnavailableError):
            await call()
