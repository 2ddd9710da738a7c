"""The benchmarks' choice of parts and their ratios, which otherwise only an hour's run would check."""

import pytest
from bench.everyday import parts as everyday
from bench.far import parts as far
from bench.rounds import round_count


def test_a_part_is_a_side_a_load_or_a_pair():
    assert len(everyday.chosen_pairs(everyday.PARTS)) == 17
    assert {side for side, _ in everyday.chosen_pairs(["leader"])} == {"leader"}
    assert {load for _, load in everyday.chosen_pairs(["paced_30p"])} == {"paced_30p"}
    assert everyday.chosen_pairs(["classic_paced_30p"]) == [("classic", "paced_30p")]


def test_a_ratio_compares_trials_of_one_round():
    rounds = [
        {"kafka_unpaced_30p_mb_s": kafka, "leader_unpaced_30p_mb_s": leader}
        for kafka, leader in ((40, 30), (50, 10), (20, 10))
    ]
    found = everyday.figures([*rounds, {"kafka_unpaced_30p_mb_s": 1}])
    assert {name: value for name, value in found.items() if "_over_" in name} == {
        "leader_unpaced_over_kafka": 0.5,
        "leader_unpaced_over_kafka_min": 0.2,
        "leader_unpaced_over_kafka_max": 0.75,
    }


@pytest.mark.parametrize(
    ("ratio", "over", "under"),
    [
        ("cold_64p_over_peer", "cold_64p_mb_s", "peer_cold_64p_mb_s"),
        ("consumer_seek_over_peer", "consumer_seek_ms", "peer_consumer_seek_ms"),
        ("cold_1p_over_near", "cold_1p_mb_s", "cold_1p_near_mb_s"),
    ],
)
def test_far_reports_its_targets_with_their_range(ratio, over, under):
    found = far.figures({over: [[10, 20, 90], [60], [30]], under: [[10], [20], [30]]})
    assert [found[ratio + end] for end in ("_min", "", "_max")] == [1, 2, 3]


@pytest.mark.parametrize("text", ["0", "three", ""])
def test_a_wrong_number_of_rounds_is_refused(monkeypatch, text):
    monkeypatch.setenv("AQUIFER_BENCH_ROUNDS", text)
    with pytest.raises(SystemExit, match="at least 1"):
        round_count()
