"""The order and the conditions of a rebuild's writes."""

import builders
import pytest
from aquifer_admin.output.errors import UsageError
from aquifer_admin.recovery import procedure
from aquifer_admin.recovery.ownership import Ownership
from aquifer_core.cluster_metadata.metadata_topic import TopicState
from aquifer_core.errors import InvalidRequestError, PreconditionError
from fixtures.memory_recovery import CORRUPT, MemoryRecovery
from fixtures.stored_journal import placed

SEGMENTS = ["add segment", "finish segment"] * 2
CLUSTER = ["restore cluster", "claim"]
JOURNAL = ["mirror", "journal"]
EVERYTHING = ["retire topic", *SEGMENTS, *CLUSTER, *JOURNAL]


@pytest.fixture
def lost():
    made = MemoryRecovery()
    made.bucket.tier(0, 4)
    made.bucket.tier(5, 9)
    made.untiered = placed(made.bucket.upload(), 10)
    made.bucket.mirror(made.untiered)
    return made


async def assert_restored(lost):
    database = lost.database
    found = [(each.start_offset, each.state.name) for each in await database.listed()]
    assert found == [(0, "COPY_SEGMENT_FINISHED"), (5, "COPY_SEGMENT_FINISHED")]
    assert database.entries() == [lost.untiered]
    assert lost.bucket.owner_version == database.version
    assert not database.awaits_journal


async def test_segments_precede_the_cluster_and_the_journal_comes_last(lost):
    lost.database.topic_state = TopicState.ACTIVE
    former_owner = lost.bucket.owner_version
    assert (await lost.rebuild()).is_complete
    assert lost.writes.names == EVERYTHING
    assert lost.database.version > former_owner
    await assert_restored(lost)


async def test_a_dry_run_writes_nothing_and_predicts_the_result(lost):
    lost.database.topic_state = TopicState.ACTIVE
    lost.database.journal.kept.append(lost.bucket.order(placed(lost.bucket.upload(), 11)))
    plan = await procedure.plan(lost.clients)
    predicted = await procedure.preview(lost.clients, plan)
    assert lost.writes.names == []

    done = await procedure.apply(lost.clients, plan)
    assert (done.segments, done.journal) == (predicted.segments, predicted.journal)

    lost.writes.names.clear()
    await procedure.preview(lost.clients, plan)
    assert lost.writes.names == []


@pytest.mark.parametrize("writes", range(1, len(EVERYTHING) + 1), ids=EVERYTHING)
async def test_a_repeat_completes_a_rebuild_that_was_interrupted_after_any_write(lost, writes):
    lost.database.topic_state, lost.writes.last = TopicState.ACTIVE, writes
    with pytest.raises(InterruptedError):
        await lost.rebuild()
    assert lost.writes.names == EVERYTHING[:writes]

    for _ in range(2):
        assert (await lost.rebuild()).is_complete
        await assert_restored(lost)
    assert [each for each in lost.writes.names if each in SEGMENTS] == SEGMENTS


@pytest.mark.parametrize(
    "writes", [0, EVERYTHING.index("restore cluster")], ids=["before", "meanwhile"]
)
async def test_a_cluster_that_starts_on_another_database_is_not_taken_over(lost, writes):
    lost.database.topic_state = TopicState.ACTIVE
    lost.bucket.runs_elsewhere = lambda: len(lost.writes.names) >= writes
    with pytest.raises(PreconditionError, match="another database"):
        await lost.rebuild()
    assert lost.writes.names == EVERYTHING[:writes]


async def test_segments_that_a_deletion_refuses_are_added_once_the_restore_has_cancelled_it(lost):
    lost.database.is_deleting = True
    partial = await lost.rebuild(topic="t")
    assert (len(partial.refused), partial.is_complete) == (2, False)

    assert (await lost.rebuild()).is_complete
    assert lost.writes.names == [*CLUSTER, *SEGMENTS, *JOURNAL]
    await assert_restored(lost)


@pytest.mark.parametrize(
    ("options", "database", "last"),
    [
        ({"topic": "t"}, {}, []),
        ({"segments_only": True}, {}, ["complete segments"]),
        ({}, {"serves_kafka": True}, ["complete segments"]),
        ({}, {"live_brokers": [1], "source": "database"}, ["complete segments"]),
    ],
)
async def test_when_only_segments_are_restored(lost, options, database, last):
    vars(lost.database).update(database)
    await lost.preview(**options)
    assert lost.writes.names == []
    outcome = await lost.rebuild(**options)
    assert (outcome.restore, outcome.journal) == (None, None)
    assert lost.writes.names == [*SEGMENTS, *last]


@pytest.mark.parametrize(
    ("options", "database"),
    [({"brokers": [1]}, {}), ({}, {"is_outdated": True}), ({}, {"source": "manifest"})],
)
async def test_running_brokers_do_not_hide_that_the_cluster_needs_a_restore(
    lost, options, database
):
    vars(lost.database).update({"live_brokers": [1], "source": "database"} | database)
    assert (await procedure.plan(lost.clients, **options)).restore is not None


async def test_segments_alone_do_not_pass_for_the_rebuild_of_an_outdated_cluster(lost):
    lost.database.is_outdated = True
    with pytest.raises(PreconditionError, match="repeat without --segments-only"):
        await lost.rebuild(segments_only=True)


@pytest.mark.parametrize(("segments_only", "live_brokers"), [(True, []), (False, [1])])
async def test_only_the_whole_rebuild_of_a_stopped_cluster_retires_the_metadata_topic(
    lost, segments_only, live_brokers
):
    lost.database.topic_state, lost.database.live_brokers = TopicState.ACTIVE, live_brokers
    with pytest.raises(PreconditionError, match="topic is in use"):
        await lost.rebuild(segments_only=segments_only)
    assert lost.writes.names == []


@pytest.mark.parametrize("live_brokers", [[], [1]])
async def test_the_segments_of_another_cluster_are_left_alone(lost, live_brokers):
    other = builders.topic_id_partition("t")
    lost.bucket.tier(0, 4, other, "neighbour")
    lost.database.live_brokers, lost.database.source = live_brokers, "database"
    outcome = await lost.rebuild(cluster_id="c")
    assert outcome.plan.other_topics == [("t", str(other.topic_id), Ownership.FOREIGN)]
    assert await lost.database.listed(other) == []


async def test_a_corrupt_manifest_is_reported_and_the_one_before_it_restored(lost):
    lost.bucket.manifests[2] = CORRUPT
    outcome = await lost.rebuild()
    options = outcome.restore.options
    assert (options.sequence, options.stored_sequence) == (1, 2)
    assert (outcome.restore.corrupt, outcome.is_complete) == ([2], False)


async def test_a_segment_that_was_tiered_after_the_plan_closes_a_gap_in_the_journal(lost):
    plan = await procedure.plan(lost.clients)
    lost.bucket.tier(10, 14)
    lost.bucket.mirror(placed(lost.bucket.upload(), 15))
    assert (await procedure.preview(lost.clients, plan)).is_complete
    assert lost.writes.names == []
    assert (await procedure.apply(lost.clients, plan)).is_complete
    assert [each.start_offset for each in await lost.database.listed()] == [0, 5, 10]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"topic": "t", "brokers": [1]}, UsageError),
        ({"segments_only": True, "cluster_id": "c"}, UsageError),
        ({"cluster_id": "unknown"}, InvalidRequestError),
    ],
)
async def test_wrong_options_give_no_plan(lost, options, error):
    with pytest.raises(error, match="--cluster-id"):
        await procedure.plan(lost.clients, **options)
