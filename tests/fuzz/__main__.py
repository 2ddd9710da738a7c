"""`make fuzz`: a coverage-guided run of one target under atheris. See CONTRIBUTING.md."""

import argparse
import importlib
import random
import sys
import time
from pathlib import Path

import atheris
from fuzz.mutation import mutated

TARGETS = ("requests", "batches", "wal", "manifests")
_MAX_CPU_S = 2
_OURS = ["aquifer_core", "aquifer_broker", "aquifer_storage", "aquifer_metadata"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--replay", type=Path, help="run only this saved input")
    options = parser.parse_args()
    with atheris.instrument_imports(include=_OURS):
        target = importlib.import_module(f"fuzz.{options.target}")
    if options.replay:
        print("accepted" if target.check(options.replay.read_bytes()) else "refused")
        return
    folder = Path("build/fuzz", options.target)
    corpus = folder / "corpus"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)

    def check(data):
        started_s = time.process_time()
        target.check(data)
        assert time.process_time() - started_s < _MAX_CPU_S, "the input takes too long"

    def mutate(data, max_size, seed):
        if seed % 4:
            return atheris.Mutate(data, max_size)
        return mutated(random.Random(seed), data)[:max_size]

    flags = [f"-max_total_time={options.seconds}", f"-artifact_prefix={folder}/", "-max_len=8192"]
    flags += ["-timeout=60", "-rss_limit_mb=1024", "-print_final_stats=1"]
    atheris.Setup([sys.argv[0], *flags, str(corpus)], check, custom_mutator=mutate)
    atheris.Fuzz()


main()
