"""A process logs hostile text in every way there is."""

import json
import subprocess
import sys

import pytest

HOSTILE = "é注\x1b[2J\x07\x7f\x9b\u202e\u2028\r\nFORGED\ud800"
SCRIPT = f"""
import logging, sys, threading, warnings
import structlog
from aquifer_rpc.auth.audit import audit
from aquifer_rpc.request_context import incoming_trace
from aquifer_rpc.settings import LogSettings
from aquifer_rpc.telemetry.log_setup import configure_logging

configure_logging(LogSettings(format=sys.argv[1]))
logger, text = structlog.get_logger(), {HOSTILE!a}

class Raw:
    def __repr__(self):
        return text

def fail():
    try:
        raise ExceptionGroup(text, [KeyError(text), OSError(text)])
    except ExceptionGroup as error:
        raise ValueError(text) from error

logger.info("value", value=text, word="a\\x1bb", plain="é注")
logger.info(text, **{{text: [{{text: text, (1, 2): Raw()}}]}}, raw=Raw())
logger.info("huge", value="x" * 10**6, many=["y" * 1000] * 10**4, after=1)
logger.info("url", error="cannot reach https://alice:Tr0ub4dor@localhost:9000")
logger.info("cut", error="x" * 4074 + " https://alice:Tr0ub4dor@localhost:9000")
logging.getLogger("library").warning("saw %s", text, extra={{"more": text}})
warnings.warn(text)
for _ in range(100):
    incoming_trace({{"traceparent": f"00-{{1:032x}}-{{1:016x}}-01", "tracestate": "!"}})
    logger.info("connection_closed", client="127.0.0.1")
    audit(principal="alice", action="Login", allowed=False, client="127.0.0.1")
thread = threading.Thread(target=fail)
thread.start()
thread.join()
fail()
"""


@pytest.fixture(scope="module", params=["console", "json"])
def log(request) -> tuple[str, list[str]]:
    command = [sys.executable, "-X", "utf8", "-c", SCRIPT, request.param]
    done = subprocess.run(command, capture_output=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (1, b"")
    return request.param, done.stderr.decode().removesuffix("\n").split("\n")


def having(log, word: str) -> list[str]:
    return [line for line in log[1] if word in line]


def test_every_line_is_printable_and_none_is_forged(log):
    assert all(line.isprintable() for line in log[1])
    assert not any(line.lstrip(" |").startswith("FORGED") for line in log[1])
    assert len(having(log, "uncaught_")) == 2
    assert len(having(log, "ValueError: ")) == 2


def test_values_stay_readable(log):
    log_format, lines = log
    if log_format == "json":
        events = [json.loads(line) for line in lines]
        assert events[0]["value"] == HOSTILE.replace("\ud800", r"\ud800")
    else:
        assert r"plain=é注 value='é注\x1b[2J\x07\x7f\x9b\u202e\u2028\r\nFORGED" in lines[0]
        assert lines[0].endswith(r"word='a\x1bb'")
        assert "  Traceback (most recent call last):" in lines


def test_huge_values_are_cut(log):
    [line] = having(log, "huge")
    assert len(line) < 270_000
    assert "x...[995904 more characters]" in line
    assert "...[9745 more]" in line
    assert "after" in line


def test_passwords_of_urls_are_hidden(log):
    assert having(log, "https://alice:[hidden]@localhost:9000")


def test_a_password_is_hidden_where_its_value_is_cut(log):
    assert having(log, "https://alice:[hidden]...[17 more characters]")
    assert not having(log, "Tr0")


def test_lines_that_a_client_provokes_are_limited(log):
    assert 20 <= len(having(log, "w3c")) < 50
    assert 20 <= len(having(log, "connection_closed")) < 50
    assert len(having(log, "Login")) == 100


def test_a_failure_before_logging_is_set_up_shows_no_variables():
    script = """
from aquifer_rpc.telemetry.log_setup import log_failure
def start(password):
    raise RuntimeError("no")
try:
    start("Tr0ub4dor".lower())
except RuntimeError as error:
    log_failure("failed", error, "unit")
"""
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=120, check=True
    )
    assert "RuntimeError: no" in done.stderr
    assert "tr0ub4dor" not in done.stdout + done.stderr
