"""The audit of bounds agrees with a model that knows which records were lost."""

import pytest
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.health.bounds import Basis, KnownBounds, SeenBounds, compared
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

WHERE = TopicIdPartition(KafkaUuid.random(), "t", 0)
NEW = KnownBounds(basis=Basis.DECLARED)


def seen(start, end, lineage=((0, 0),), **more):
    values = {"highest_start_offset": start, "high_watermark": end} | more
    return SeenBounds(
        start_offset=start,
        end_offset=end,
        leader_epoch=lineage[-1][0],
        latest_epochs=lineage,
        **values,
    )


def found(known):
    return [(each.code, each.severity) for each in known.findings(WHERE)]


class Partition(RuleBasedStateMachine):
    """At most one fault lies between an audit and the operator's acceptance, with any legitimate changes around it."""

    def __init__(self):
        super().__init__()
        self.known = NEW
        self.start = self.end = self.high_watermark = self.epoch = 0
        self.lineage = [(0, 0)]
        self.risen_to = 0
        self.has_fallen = False

    def audit(self):
        first = max(index for index, (_, at) in enumerate(self.lineage) if at <= self.start)
        lineage = [(epoch, max(at, self.start)) for epoch, at in self.lineage[first:]]
        answer = seen(self.start, self.end, lineage, high_watermark=self.high_watermark)
        self.known = compared(self.known, answer)
        assert compared(self.known, answer) == self.known, "an idle log causes no write"

    def lead(self, end):
        self.epoch += 1
        self.end, self.high_watermark = end, min(self.high_watermark, end)
        self.lineage = [*(each for each in self.lineage if each[1] < end), (self.epoch, end)]

    @rule(count=st.integers(0, 5), uncommitted=st.integers(0, 2))
    def produce(self, count, uncommitted):
        self.high_watermark = self.end + count
        self.end = self.high_watermark + uncommitted

    @rule(data=st.data())
    def elect_a_replica_in_sync(self, data):
        # A new leader's high watermark can lag. What was audited or expired is committed all the same.
        recorded = max(self.known.start_offset, self.known.end_offset)
        committed = max(self.high_watermark, min(recorded, self.end))
        self.lead(data.draw(st.integers(committed, self.end)))
        self.high_watermark = data.draw(st.integers(self.start, self.high_watermark))

    @precondition(lambda self: not self.has_fallen)
    @rule(data=st.data(), crashes_first=st.booleans())
    def expire(self, data, crashes_first):
        offset = data.draw(st.integers(self.start, self.high_watermark))
        self.known = self.known._replace(start_offset=max(offset, self.known.start_offset))
        self.start = self.start if crashes_first else offset
        self.high_watermark = self.end

    @precondition(
        lambda self: not self.has_fallen and self.known.start_offset < self.high_watermark
    )
    @rule(data=st.data())
    def lose_the_start(self, data):
        lowest = max(self.start, self.known.start_offset + 1)
        self.start = self.risen_to = data.draw(st.integers(lowest, self.high_watermark))

    @precondition(lambda self: not self.has_fallen and self.start < self.known.end_offset)
    @rule(data=st.data())
    def lose_the_end(self, data):
        self.lead(data.draw(st.integers(self.start, self.known.end_offset - 1)))
        self.has_fallen = True

    @rule(accepts=st.booleans())
    def look(self, accepts):
        has_risen = self.risen_to > self.known.start_offset
        self.audit()
        codes = {code for code, _ in found(self.known)}
        assert ("log_end_fell" in codes, "log_start_rose" in codes) == (self.has_fallen, has_risen)
        if accepts:
            self.known, self.risen_to, self.has_fallen = self.known.accepted(), 0, False


TestPartition = Partition.TestCase


def test_a_log_that_restarts_later_fails_until_its_records_are_back():
    known = compared(NEW, seen(12, 15))

    [finding] = known.findings(WHERE)
    assert (finding.code, finding.is_error) == ("log_start_rose", True)
    assert "offsets 0-11 of t-0" in finding.cause
    assert not found(compared(known, seen(0, 15)))


def test_a_log_that_restarts_at_zero_fails_until_its_own_records_are_back():
    known = compared(NEW._replace(start_offset=100), seen(100, 120, [(3, 100)]))
    for end in (0, 150):
        known = compared(known, seen(0, end, [(4, 0)]))
        [finding] = known.findings(WHERE)
        assert "fell from 120 to 0" in finding.cause

    known = compared(NEW._replace(start_offset=100), seen(100, 120, [(3, 100)]))
    known = compared(known, seen(0, 0, [(4, 0)]))
    assert not found(compared(known, seen(100, 120, [(3, 100), (5, 120)])))


def test_a_declared_start_shows_a_fall_that_no_audit_has_preceded():
    known = compared(NEW._replace(start_offset=100), seen(0, 20, [(2, 0)]))

    assert found(known) == [("log_end_fell", "error")]
    assert not found(compared(known.accepted(), seen(0, 20, [(2, 0)])))


def test_a_topic_that_allows_unclean_elections_gets_a_warning():
    known = compared(NEW, seen(0, 10))

    after = compared(known, seen(0, 5, [(0, 0), (1, 5)], allows_unclean_election=True))

    assert found(after) == [("log_end_fell", "warning")]


def test_a_recorded_gap_is_not_reported_twice():
    known = compared(NEW, seen(0, 10))
    gaps = [Gap(0, 0, 4, accepted=True), Gap(0, 7, 10)]

    known = compared(known, seen(4, 10, [(0, 4), (1, 7)], gaps=gaps))

    assert not found(known)
    assert not found(compared(known, seen(4, 10, [(0, 4), (1, 7)])))


def test_an_unknown_start_is_taken_from_all_replicas_once():
    known = compared(KnownBounds(), seen(50, 100, highest_start_offset=None))
    known = compared(known, seen(50, 100, highest_start_offset=80))

    assert not found(compared(known, seen(80, 100)))
    assert found(compared(known, seen(81, 100))) == [("log_start_rose", "error")]


def test_a_rise_across_a_rebuild_is_a_warning_until_expiration_resumes_unless_it_was_found_before():
    restored = KnownBounds(10, 100, 0, Basis.RESTORED)
    paused = seen(50, 100, is_expiration_paused=True)

    known = compared(restored, paused)

    assert found(compared(known, paused)) == [("log_start_rose", "warning")]
    assert not found(compared(known, seen(50, 100)))
    failing = compared(NEW, paused)._replace(basis=Basis.RESTORED)
    assert found(compared(failing, paused)) == [("log_start_rose", "error")]


@pytest.mark.parametrize("is_accepted", [False, True])
@pytest.mark.parametrize("written", [0, 3])
def test_an_old_disk_that_replaces_newer_records_is_a_loss(is_accepted, written):
    known = compared(compared(NEW, seen(0, 6)), seen(0, written, [(6, 0)]))
    known = known.accepted() if is_accepted else known
    returned = seen(0, 6, [(0, 0), (8, 6)])

    known = compared(known, returned)

    lost = [(each.start_offset, each.end_offset) for each in known.losses]
    assert lost == ([(0, written)] if written else [])
    assert compared(known, returned) == known


def test_records_that_return_in_steps_are_no_loss():
    known = compared(compared(NEW, seen(0, 33)), seen(0, 0, [(6, 0)]))

    for epoch, end in ((7, 20), (8, 33)):
        known = compared(known, seen(0, end, [(0, 0), (epoch, end)]))

    assert not known.losses
