"""Plays each run in a fork of its own, and prints what the runs have found."""

import argparse
import gc
import json
import logging
import os
import re
import resource
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import nullcontext
from pathlib import Path

import structlog
from aquifer_admin import cli

from simulation import branches, plans, rounds
from simulation.kafka.site import KAFKA, KafkaSite
from simulation.known_faults import KNOWN_FAULTS
from simulation.machine import database, disks, limits, network, rpc, terminal
from simulation.machine.world import world
from simulation.planted.bugs import BUGS
from simulation.planted.planting import BugReported
from simulation.report import Report, Violation
from simulation.schedules.stage import Stage
from simulation.site import Site
from simulation.users.client import used_apis

# ruff: noqa: T201

_MAX_RUN_S = 1200
_ORDINARY_FAILURES = (
    "TimeoutError",
    "OSError: [Errno 24] Too many open files",
    "OSError: [Errno 28] No space left on device",
)
"""A supervised loop logs these, and tries again."""
_MEMORY = Path("/dev/shm")


def _log_to(file, unexpected):
    """Collects the tracebacks that processes log, by their last line."""

    def write(_logger, level, fields):
        event, failure = fields.pop("event"), fields.pop("exc_info", None)
        world.note(f"{level} {event} {fields}")
        if world.running:
            world.running.logged.add(event)
        if failure:
            text = "".join(
                traceback.format_exception(sys.exception() if failure is True else failure)
            )
            world.note(text)
            unexpected.setdefault(
                text.splitlines()[-1][:60], f"{world.running.name} {event} {text[-1500:]}"
            )
        raise structlog.DropEvent

    level = logging.INFO if file else logging.WARNING
    structlog.configure([write], wrapper_class=structlog.make_filtering_bound_logger(level))
    logging.basicConfig(
        stream=file, level=logging.WARNING if file else logging.CRITICAL, force=True
    )
    world.log_file = file


def _file_name(name, _plan, bug):
    return re.sub(r"\W+", "-", f"{bug.name} {name}" if bug else name)[:100]


def _site_of(plan):
    if plan.schedule:
        return Stage()
    return KafkaSite(plan) if plan.layout == KAFKA else Site(plan)


def _play(name, plan, bug, arguments, root):
    """Plays a run in this process, which is of no use afterwards, and returns its result."""
    signal.alarm(_MAX_RUN_S)
    prefix = arguments.output and arguments.output / _file_name(name, plan, bug)
    _log_to(prefix and open(f"{prefix}.log", "w", buffering=1), unexpected := {})  # noqa: SIM115
    world.trace_file = prefix and arguments.trace and open(f"{prefix}.trace", "w", buffering=1)  # noqa: SIM115
    for part in (database, disks, limits, network, rpc, terminal):
        part.install()
    if bug:
        bug.plant()
    sites = []

    async def main():
        sites.append(_site_of(plan))
        if bug:
            bug.stop_when_reported(sites[0])
        await (sites[0].play(plan.schedule) if plan.schedule else rounds.play(sites[0], plan))

    try:
        world.run(main(), f"{name} {arguments.seed}", root)
    except BugReported:
        pass
    except Exception:
        sites[0].violations.append(Violation(0, "the run has failed", traceback.format_exc(), []))
    for ordinary in _ORDINARY_FAILURES:
        unexpected.pop(ordinary, None)
    for text in unexpected.values():
        sites[0].violations.append(Violation(0, "a process logs an exception", text, []))
    reached = sites[0].reached + Counter(f"request {each}" for each in used_apis)
    found = {"violations": sites[0].violations, "reached": reached, "digest": world.digest}
    for server in database.servers.values():
        server.stop()
    return found | {"simulated_s": round(world.now_s - 1000)}


def _fork(run, arguments, root, core):
    root.mkdir(mode=0o755)
    sys.stdout.flush()
    if child := os.fork():
        return child
    try:
        # A run and its PostgreSQL take turns, which is quicker on one core.
        os.sched_setaffinity(0, {core})
        file = (
            arguments.branches
            and arguments.branches / f"{_file_name(*run)}.{arguments.seed}.branches"
        )
        with branches.measuring(file) if file else nullcontext():
            result = _play(*run, arguments, root)
        (root / "result.json").write_text(json.dumps(result))
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)


def _results(chosen, arguments, folder):
    """Yields the result of each run as it ends."""
    waiting, running, cores = list(enumerate(chosen)), {}, sorted(os.sched_getaffinity(0))
    while waiting or running:
        while waiting and cores:
            number, run = waiting.pop(0)
            root, core = folder / f"{number:04}", cores.pop()
            running[_fork(run, arguments, root, core)] = run, root, core, time.monotonic()
        child, status = os.wait()
        (name, _, bug), root, core, began_s = running.pop(child)
        cores.append(core)
        died = Violation(0, "the run has died", f"its wait status is {status}", [])
        result = {"violations": [died], "reached": {}, "digest": "", "simulated_s": 0}
        if (root / "result.json").exists():
            result = json.loads((root / "result.json").read_text())
        shutil.rmtree(root)
        yield result | {
            "name": name,
            "bug": bug and bug.name,
            "seed": arguments.seed,
            "real_s": round(time.monotonic() - began_s),
        }


def _print(run):
    report = Report([run], [])
    cost = f"{run['simulated_s']} simulated seconds in {run['real_s']}"
    summary = f"{report.reached['operations']} operations, {cost}, digest {run['digest']}"
    title, violations = run["name"], report.violations()
    if run["bug"]:
        title += f" --plant {run['bug']}"
        violations = [Violation(*each) for each in run["violations"]]
    print(f"{title}: {summary}", *violations, sep="\n", flush=True)


def _print_missed(bugs, results):
    """Prints the planted bugs that were not reported, and returns whether there are any."""
    missed = [each for each in bugs if not each.is_reported_in(results)]
    for bug in missed:
        print(f"Rule {bug.rule} has missed {bug.name}: {bug.description}")
    print(f"{len(bugs) - len(missed)} of {len(bugs)} planted bugs were reported")
    return bool(missed)


def _arguments():
    parser = argparse.ArgumentParser(prog="make simulate", description=__doc__)
    parser.add_argument(
        "runs", nargs="*", help="a run, a kind of runs, or LAYOUT/STATE+STATE/STEP,STEP"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--output", type=Path, help="a folder for the log of each run")
    parser.add_argument("--trace", action="store_true", help="also write every message there")
    parser.add_argument("--report", type=Path, help="a file for the results as JSON")
    parser.add_argument(
        "--branches",
        type=Path,
        metavar="FOLDER",
        help="record there what the runs execute of dangerous.py's code, and list what no run in it has",
    )
    parser.add_argument(
        "--plant",
        action="append",
        default=[],
        choices=["all", *(each.name for each in BUGS)],
        metavar="BUG",
        help="a bug of planted/bugs.py, or all in turn; without runs, each gets its own scenario",
    )
    arguments = parser.parse_args()
    if not (arguments.runs or arguments.plant):
        parser.error("name a run, or a bug to plant")
    return arguments


def _chosen(arguments, bugs):
    """Yields the name, the plan and the planted bug, if any, of each run."""
    for bug in bugs or [None]:
        for name, plan in plans.chosen(arguments.runs or [bug.scenario], arguments.seed):
            yield name, plan, bug


def main():
    arguments, began_s = _arguments(), time.monotonic()
    bugs = [each for each in BUGS if {"all", each.name} & set(arguments.plant)]
    chosen, results = list(_chosen(arguments, bugs)), []
    for folder in filter(None, (arguments.output, arguments.branches)):
        folder.mkdir(parents=True, exist_ok=True)
    # The files of a killed process stay open.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None) as temporary:
        (folder := Path(temporary)).chmod(0o755)
        _log_to(None, {})
        database.make_template(folder / "template")
        assert cli.app  # Each run would otherwise import the commands.
        gc.freeze()
        for result in _results(chosen, arguments, folder):
            results.append(result)
            _print(result)
    report = Report(results, plans.combinations())
    if arguments.report:
        arguments.report.write_text(json.dumps({"runs": results, "possible": report.possible}))
    if arguments.branches:
        print(*branches.listing(branches.gaps(arguments.branches)), sep="\n")
    if bugs:
        return _print_missed(bugs, results)
    if "enumeration" in arguments.runs:
        never = report.never_reached
        print(
            f"{len(never)} of {len(report.possible)} combinations were never reached",
            *never,
            sep="\n  ",
        )
    is_missed = False
    for fault in KNOWN_FAULTS:
        if (count := report.count_of(fault)) or "enumeration" in arguments.runs:
            print(f"Expected, and found {count} times: {fault.description}")
            is_missed |= not count
    took = f"{report.reached['operations']} operations took {time.monotonic() - began_s:.0f} s"
    print(f"{took}; {len(report.violations())} violations were found")
    return bool(report.violations()) or is_missed
