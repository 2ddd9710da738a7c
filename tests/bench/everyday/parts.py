"""Unchanged applications on Apache Kafka, classic topics and both kinds of diskless topics.

A part is a side, a load, or SIDE_LOAD. Every chosen pair gets a new cluster, whose rounds follow one warm-up.
AQUIFER_BENCH_ROUNDS sets the rounds; AQUIFER_BENCH_SCALE below 1 shortens warm-up and measurement.
With AQUIFER_BENCH_FLOOR (see `floor.py`), the servers' cores at 1,000 partitions are also compared with the floor's.
"""

from collections import defaultdict

from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from bench.everyday.floor import FLOOR_LOAD, measure_floor
from bench.everyday.trial import COORDINATED_LOADS, LOADS, SIDES, measure_trial
from bench.rounds import round_count, round_ratios, with_range
from rich.console import Console

_PAIRS = [
    (side, load)
    for load in LOADS
    for side in SIDES
    if side == "coordinated" or load not in COORDINATED_LOADS
]
PARTS = (*SIDES, *LOADS, *(f"{side}_{load}" for side, load in _PAIRS))


def chosen_pairs(parts):
    """Each side and load that a part names, once."""
    return [(side, load) for side, load in _PAIRS if {side, load, f"{side}_{load}"} & set(parts)]


async def measure(parts):
    """Yield all figures so far after each trial."""
    console, pairs = Console(stderr=True), chosen_pairs(parts)
    rounds = [{} for _ in range(round_count())]
    try:
        installation = await install()
    except KafkaUnavailableError as error:
        console.print(f"everyday is left out: {error}")
        return
    for side, load in pairs:
        trial = await measure_trial(installation, side, LOADS[load], len(rounds))
        for found, measured in zip(rounds, trial, strict=True):
            shown = ", ".join(f"{name} {value:.2f}" for name, value in measured.items())
            console.out(f"{side}_{load}: {shown}", highlight=False)
            found.update({f"{side}_{load}_{name}": value for name, value in measured.items()})
        yield figures(rounds)
    if any(load == FLOOR_LOAD for _, load in pairs) and (cores := await measure_floor()):
        for found in rounds:
            found[f"floor_{FLOOR_LOAD}_cores"] = cores
        yield figures(rounds)


def figures(rounds):
    """Medians with their range, and the ratios whose terms have been measured."""
    samples = defaultdict(list)
    for found in rounds:
        for name, value in found.items():
            samples[name].append(value)
    summary = round_ratios(rounds, _ratios())
    for name, values in samples.items():
        summary |= with_range(name, values)
    return summary


def _ratios():
    for side in SIDES:
        p99 = f"{side}_paced_{{}}p_ack_ms_p99".format
        yield f"{side}_p99_1000p_over_30p", p99(1000), p99(30)
        cores = f"{{}}_{FLOOR_LOAD}_cores".format
        yield f"{side}_cores_1000p_over_floor", cores(side), cores("floor")
    for load in COORDINATED_LOADS:
        p99 = "coordinated_{}_ack_ms_p99".format
        yield f"coordinated_p99_{load}_over_30p", p99(load), p99("paced_30p")
    rolling = "coordinated_rolling_1000p_{}ack_ms_p99".format
    yield "coordinated_p99_rolling_over_between_rolls", rolling(""), rolling("between_rolls_")
    for side in SIDES[1:]:
        for name, figure in (
            ("unpaced", "unpaced_30p_mb_s"),
            ("p50", "paced_30p_ack_ms_p50"),
            ("cores", "paced_30p_cores"),
        ):
            yield f"{side}_{name}_over_kafka", f"{side}_{figure}", f"kafka_{figure}"
