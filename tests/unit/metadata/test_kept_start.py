"""The kept start follows the log start a grace period later, and never sooner."""

import pytest
from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_metadata.domain.kept_start import KeptStart
from aquifer_metadata.domain.trash import DeletedSegment, keep_ms
from hypothesis import given
from hypothesis import strategies as st

HOUR = 3_600_000
DAY = 24 * HOUR


def test_it_follows_each_rise_after_that_rises_own_grace_period():
    kept = KeptStart().after_rise(0, 10, 0, DAY).after_rise(10, 25, 5 * HOUR, DAY)

    times = [DAY - 1, DAY, DAY + 5 * HOUR - 1, DAY + 5 * HOUR]
    assert [kept.at(now_ms).offset for now_ms in times] == [0, 10, 10, 25]


def test_a_shorter_grace_period_does_not_cut_an_earlier_one_short():
    kept = KeptStart().after_rise(0, 10, 0, DAY).after_rise(10, 20, HOUR, 0)

    assert [kept.at(now_ms).offset for now_ms in (DAY - 1, DAY)] == [0, 20]


def test_a_repeated_report_does_not_extend_the_grace_period():
    kept = KeptStart().after_rise(0, 10, 0, DAY)

    assert kept.after_rise(0, 10, HOUR, DAY) == kept


def test_nothing_is_owed_below_an_unknown_start_or_an_erased_offset():
    assert KeptStart().after_rise(None, 10, 0, DAY).owed_offset(1) is None
    assert KeptStart().after_rise(2, 10, 0, DAY).owed_offset(1) == 2
    assert KeptStart().after_rise(2, 10, 0, DAY).raised_to(6).owed_offset(1) == 6


def test_a_log_start_that_is_taken_back_takes_the_kept_start_along():
    kept = KeptStart(offset=30).after_rise(30, 40, 0, DAY).after_fall(20)

    assert kept.at(2 * DAY).offset == 20


@given(st.lists(st.integers(0, 3 * HOUR), max_size=200))
def test_every_record_gets_its_grace_period_and_the_state_stays_small(pauses_ms):
    kept, now_ms, deleted_ms = KeptStart(), 0, []
    for offset, pause_ms in enumerate(pauses_ms):
        now_ms += pause_ms
        deleted_ms.append(now_ms)
        kept = kept.at(now_ms).after_rise(offset, offset + 1, now_ms, DAY)

        assert all(now_ms - each >= DAY for each in deleted_ms[: kept.offset])
        assert all(now_ms - each <= DAY + HOUR for each in deleted_ms[kept.offset :])
        assert len(kept.steps) <= 26


def test_each_deletion_has_its_own_time_left():
    kept = KeptStart().after_rise(0, 10, 1000, 500).after_rise(10, 20, 1001, 0)

    assert [kept.owed_ms(1200, 9, 15), kept.owed_ms(1200, 10, 15)] == [300, 0]
    assert [kept.owed_ms(1600, 0, 30), kept.owed_ms(0, 0, 30)] == [0, 500]


def test_final_deletions_behind_a_kept_one_share_a_step():
    kept = KeptStart().after_rise(0, 1, 0, DAY)
    for offset in range(1, 100):
        kept = kept.after_rise(offset, offset + 1, offset * 1000, 0)

    assert len(kept.steps) == 2
    assert kept.owed_ms(0, 1, 99) < HOUR


@pytest.mark.parametrize("grace_ms", [0, 5, DAY])
@pytest.mark.parametrize("configs", [{}, {"aquifer.trash.enable": "false"}])
@pytest.mark.parametrize("owed_ms", [0, 300])
def test_no_later_setting_changes_the_time_of_a_segment(grace_ms, configs, owed_ms):
    segment = DeletedSegment(topic="t", configs=configs, owed_ms=owed_ms, is_below_start=True)

    assert keep_ms(segment, TrashRules(grace_ms=grace_ms)) == owed_ms


def test_a_copy_gives_the_fates_and_whatever_either_has_erased_stays_so():
    copy = KeptStart(offset=3).after_rise(3, 10, 0, DAY)
    seen_again = KeptStart().after_rise(None, 20, 5 * HOUR, DAY)

    both = seen_again.completed_by(copy)

    assert [both.at(now_ms).offset for now_ms in (0, DAY, 2 * DAY)] == [3, 10, 20]
    assert both.completed_by(copy) == both
    assert seen_again.raised_to(7).completed_by(copy).offset == 7
