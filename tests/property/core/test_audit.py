"""The audit agrees with a check of one offset after the other."""

from itertools import chain, pairwise

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.health.audit import OffsetEvidence, audit_offsets
from hypothesis import given
from hypothesis import strategies as st

offsets = st.integers(0, 30)
ranges = st.builds(range, offsets, offsets)


@given(
    st.builds(
        OffsetEvidence,
        tiered=ranges,
        segments=st.lists(st.tuples(st.integers(0, 3), ranges)),
        lineage=st.lists(offsets, max_size=3).map(lambda starts: list(enumerate(sorted(starts)))),
        journaled=ranges,
        chunks=st.lists(ranges),
        gaps=st.lists(st.builds(Gap, st.just(0), offsets, offsets, st.booleans()), max_size=3),
    )
)
def test_it_finds_exactly_the_offsets_that_a_reader_would_miss(evidence):
    def is_found(offset):
        own = max((epoch for epoch, start in evidence.lineage if start <= offset), default=None)
        return any(
            offset in held and (not evidence.lineage or epoch == own)
            for epoch, held in evidence.segments
        )

    def in_gaps(accepted):
        return {
            offset for each in evidence.gaps if each.accepted == accepted for offset in each.offsets
        }

    lost, unjournaled = audit_offsets(evidence)

    missed = {each for each in evidence.tiered if not is_found(each)}
    assert list(chain(*lost)) == sorted((missed | in_gaps(False)) - in_gaps(True))
    assert list(chain(*unjournaled)) == sorted(set(evidence.journaled).difference(*evidence.chunks))
    assert all(before.stop < after.start for before, after in pairwise(lost))
