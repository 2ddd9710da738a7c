"""The client matrix notices wrong offsets, crashes, hangs and silence."""

import asyncio
import sys
import time
from collections import Counter

import pytest
from fixtures.polling import eventually
from matrix.callers import GRACE_S, PATIENCE_S, POSITION, WITNESS, Admin, Fault, Processor
from matrix.driver import Driver
from matrix.fleet import Outcome, keep_calling
from matrix.libraries import Library
from matrix.run import complaints

OWN = {"pace": "busy", "placement": "anywhere"}


def new_admin(library="java-4-admin"):
    return Admin(library=library, role="admin", groups=["first", "second"], **OWN)


def processor_after(*answers):
    """Has run one transaction for each answer. The third is an abort."""
    processor = Processor(library="any", role="processor", **OWN)
    for answer in answers:
        processor.new_record(0)
        processor.new_record(1)
        assert processor.next_command()
        processor.hear(answer, "", "")
    return processor


def values(processor, *numbers):
    return {value for n in numbers for value in processor.transactions[n - 1].values}


def outcome(client, faults=(), behind=()):
    found = {"errors": Counter(client.errors), "faults": list(faults), "behind": list(behind)}
    return Outcome(event="replace", client=client, pause_s=0.0, **found)


def test_offsets_of_committed_transactions_are_right():
    processor = processor_after("done", "done", "done", "done")
    listings = [{}, {POSITION: 1}, {POSITION: 2}]
    assert not processor.wrong_offsets(values(processor, 1, 2, 4), listings, {POSITION: 4})


@pytest.mark.parametrize(
    ("visible", "listed", "last", "expected"),
    [
        ((1, 2, 4), {POSITION: 3}, {POSITION: 4}, "had offset 3"),
        ((1, 2, 4), {}, {POSITION: 4, WITNESS: 3}, "had offset 3"),
        ((1, 2, 4), {}, {POSITION: 2}, "the last offset is 2, not 4"),
        ((1, 2, 4), {}, {}, "the last offset is None, not 4"),
        ((1, 2, 3, 4), {}, {POSITION: 4}, "transaction 3 shows the records"),
        ((1, 4), {}, {POSITION: 4}, "transaction 2 shows the records []"),
    ],
)
def test_offsets_and_records_that_disagree_are_wrong(visible, listed, last, expected):
    processor = processor_after("done", "done", "done", "done")
    [complaint] = processor.wrong_offsets(values(processor, *visible), [listed], last)
    assert expected in complaint


@pytest.mark.parametrize(("visible", "right", "wrong"), [((1,), 1, 2), ((1, 2), 2, 1)])
def test_the_records_decide_a_commit_that_failed(visible, right, wrong):
    processor = processor_after("done", "error")
    assert not processor.wrong_offsets(values(processor, *visible), [], {POSITION: right})
    assert processor.wrong_offsets(values(processor, *visible), [], {POSITION: wrong})


def test_a_processor_that_commits_nothing_is_wrong():
    [complaint] = processor_after("error").wrong_offsets(set(), [], {})
    assert "no transaction committed" in complaint


@pytest.mark.parametrize(("time_out", "limit_s"), [("20", 20 + GRACE_S), ("", PATIENCE_S)])
def test_a_call_hangs_once_it_is_past_its_limit(time_out, limit_s):
    admin, before_s = new_admin(), time.monotonic()
    admin.next_command()
    admin.hear("calling", "describe", time_out)
    assert admin.next_command() is None
    assert admin.fault(None, before_s + limit_s - 1) is None
    hang = Fault(kind="hang", text="describe does not return")
    assert admin.fault(None, time.monotonic() + limit_s + 1) == hang


def test_a_client_is_stuck_unless_a_call_succeeds_again():
    admin = new_admin()
    first = admin.next_command()
    admin.hear("error", "", "refused")
    later_s = time.monotonic() + PATIENCE_S + 1
    assert admin.fault(None, later_s).kind == "stuck"
    assert admin.next_command() == first
    admin.hear("done", "0:7,1:-1", "")
    assert admin.fault(None, later_s) is None
    assert [each.offsets for each in admin.listings] == [{0: 7}]


def test_only_calls_that_begin_after_an_event_count():
    admin = new_admin()
    admin.next_command()
    ended_s = admin.asked_s + 1
    admin.hear("done", "", "")
    assert admin.behind(admin.asked_s) == {"second"}
    assert admin.behind(ended_s) == {"first", "second"}


def test_a_fault_is_excused_only_for_its_library_and_call_and_if_calls_resume():
    known = Fault(kind="crash", text="SIGSEGV in list_consumer_group_offsets")
    other = Fault(kind="crash", text="SIGSEGV in describe_cluster")
    librdkafka = new_admin("librdkafka-admin")
    assert not complaints([outcome(librdkafka, [known])])
    assert complaints([outcome(librdkafka, [other])])
    assert complaints([outcome(new_admin(), [known])])
    assert complaints([outcome(librdkafka, [known], behind=["first"])])


async def test_a_process_that_dies_is_reported_and_replaced(tmp_path):
    """The program dies at its first command, and answers once it is started again."""
    program = """
import os, pathlib, signal, sys
marker, _ = pathlib.Path(sys.argv[1]), input()
for line in sys.stdin:
    if not marker.exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    print("done", line.split("\\t")[1], "0:1", "", sep="\\t", flush=True)
"""
    library = Library(name="any", argv=(sys.executable, "-c", program, tmp_path / "died"))
    admin = new_admin()
    driver = Driver(library, [admin], "unused", tmp_path / "log")
    await driver.start()
    calling = asyncio.create_task(keep_calling(admin, driver))
    try:
        await eventually(lambda: admin.listings)
    finally:
        calling.cancel()
        await driver.stop()
    assert admin.take_faults() == [Fault(kind="crash", text="SIGKILL in start")]
