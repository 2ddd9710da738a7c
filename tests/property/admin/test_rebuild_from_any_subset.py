"""The plan of a rebuild, for random subsets of all objects that a partition has ever had."""

import random
from dataclasses import dataclass, replace

import builders
import pytest
from aquifer.common.v1.segment_pb2 import StoredSegment
from aquifer_client.rebuild.plan import Action, find_gaps, plan_partition
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import segment_metadata_to_pb

PARTITION = builders.topic_id_partition("t")


@dataclass
class Version:
    """`records` has each offset's key, and 0 for a value, 1 for a tombstone or 2 for one that may expire."""

    metadata: RemoteLogSegmentMetadata
    records: dict[int, tuple[int, int]]

    @property
    def offsets(self):
        return set(range(self.metadata.start_offset, self.metadata.end_offset + 1))


class History:
    """Copies segments and rewrites them as a manager does."""

    def __init__(self, chance, compacts):
        self.versions, self.live, self.written, self.generation = [], [], {}, 0
        for _ in range(chance.randint(3, 12)):
            if chance.random() < 0.6 or len(self.live) < 2:
                self._copy(chance)
            elif compacts:
                self._compact(chance)
            else:
                at = chance.randrange(len(self.live) - 1)
                group = self.live[at : at + chance.randint(2, 4)]
                self._replace(group, {k: v for x in group for k, v in x.records.items()})

    def _copy(self, chance):
        start = len(self.written)
        records = {start + n: (chance.randrange(4), int(chance.random() < 0.4)) for n in range(3)}
        self.written |= records
        self.live.append(Version(builders.remote_segment(PARTITION, start, start + 2), records))
        self.versions.append(self.live[-1])

    def _compact(self, chance):
        latest = {key: at for each in self.live for at, (key, _) in each.records.items()}
        before, rest = self.generation, list(self.live)
        while rest:
            size = chance.choice((1, 1, 2))
            group, rest = rest[:size], rest[size:]
            old = {k: v for each in group for k, v in each.records.items()}
            current = {at: each for at, each in old.items() if latest[each[0]] == at}
            kept = {at: (key, 2 * kind) for at, (key, kind) in current.items() if kind < 2}
            earlier = [x.metadata.rewrite.erased_after for x in group if x.metadata.rewrite]
            if kept != old or len(group) > 1 or not earlier:
                self._replace(
                    group,
                    kept,
                    compacted_below=group[-1].metadata.end_offset + 1,
                    erased_after=before if len(kept) < len(current) else max(earlier, default=0),
                )

    def _replace(self, group, records, **fields):
        self.generation += 1
        metadata = builders.remote_segment(
            PARTITION,
            group[0].metadata.start_offset,
            group[-1].metadata.end_offset,
            rewrite=SegmentRewrite(generation=self.generation, **fields),
        )
        at = self.live.index(group[0])
        self.live[at : at + len(group)] = [Version(metadata, records)]
        self.versions.append(self.live[at])


def plan(arrived, hollow, known=(), **options):
    stored = [
        StoredSegment(
            metadata=segment_metadata_to_pb(each.metadata), missing_keys=["log"] * (each in hollow)
        )
        for each in arrived
    ]
    planned = plan_partition(stored, known, 0, offline=True, **options)
    by_id = {str(each.metadata.segment_id.id): each for each in arrived}
    return planned, [(by_id[each.metadata.segment_id.id], each.action) for each in planned]


def offsets(versions):
    return set().union(*(each.offsets for each in versions))


def having(actions, *wanted):
    return [each for each, action in actions if action in wanted]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("compacts", [False, True])
def test_all_that_arrived_is_kept_and_the_rest_is_reported(seed, compacts):
    chance = random.Random(seed)
    for _ in range(150):
        history = History(chance, compacts)
        arrived = [each for each in history.versions if chance.random() < 0.7] or history.live
        hollow = [each for each in arrived if chance.random() < 0.3]
        whole = [each for each in arrived if each not in hollow]
        chance.shuffle(arrived)

        planned, actions = plan(arrived, hollow)

        used = having(actions, Action.ADD)
        assert not any(each in hollow for each in used)
        assert offsets(having(actions, Action.RETIRE, Action.SUPERSEDED)) <= offsets(used)
        assert not offsets(having(actions, Action.AWAIT)) & offsets(used)
        spanned = set(range(min(offsets(arrived)), max(offsets(arrived)) + 1))
        assert {each for gap in find_gaps(planned) for each in gap} == spanned - offsets(used)
        if not any(x.metadata.rewrite and x.metadata.rewrite.erased_after for x in arrived):
            assert offsets(used) == offsets(whole)


@pytest.mark.parametrize("seed", range(4))
def test_no_erased_key_returns_when_outputs_lack_their_data(seed):
    """Every manifest has arrived, and any deletion may have. Then the data arrives, and the rebuild is repeated."""
    chance = random.Random(seed)
    for _ in range(150):
        history = History(chance, compacts=True)
        hollow = [each for each in history.versions if chance.random() < 0.3]
        _, actions = plan(history.versions, hollow)
        assert_nothing_returns(history, having(actions, Action.ADD))

        recorded = having(actions, Action.ADD, Action.AWAIT)
        states = RemoteLogSegmentState
        rows = [
            *(replace(x.metadata, state=states.COPY_SEGMENT_FINISHED) for x in recorded),
            *(
                replace(x.metadata, state=states.DELETE_SEGMENT_STARTED)
                for x in having(actions, Action.RETIRE)
            ),
        ]
        _, again = plan(history.versions, [], list(map(segment_metadata_to_pb, rows)))
        assert_nothing_returns(history, [*recorded, *having(again, Action.ADD)])


def assert_nothing_returns(history, used):
    """A value may be the last of its key only if every later record of the key lies in a gap."""
    log = {}
    for each in sorted(used, key=lambda each: each.metadata.generation):
        log = {at: record for at, record in log.items() if at not in each.offsets} | each.records
    gaps = set(history.written) - offsets(used)
    for key, (at, kind) in {key: (at, kind) for at, (key, kind) in sorted(log.items())}.items():
        later = {each for each, record in history.written.items() if each > at and record[0] == key}
        assert kind or not later or later & gaps


def test_a_segment_that_returns_after_compaction_has_passed_its_accepted_gap_stays_out():
    clean = SegmentRewrite(generation=1, compacted_below=5)
    late = Version(builders.remote_segment(PARTITION, 0, 4, rewrite=clean), {})
    newer = SegmentRewrite(generation=2, compacted_below=10)
    later = Version(builders.remote_segment(PARTITION, 5, 9, rewrite=newer), {})
    assert having(plan([late, later], [])[1], Action.ADD) == [late, later]
    assert having(plan([late, later], [], accepted=[range(5)])[1], Action.HOLD) == [late]
