import json
import subprocess
import sys
from collections import Counter

SCRIPT = """
import logging
import structlog
from aquifer_rpc.auth.audit import audit
from aquifer_rpc.settings import LogSettings
from aquifer_rpc.telemetry.log_levels import LOG_LEVELS
from aquifer_rpc.telemetry.log_setup import configure_logging

configure_logging(LogSettings(format="json", level="warning"))
child, other = structlog.get_logger("a.b.c"), structlog.get_logger("a.bc")


def write(step):
    for name, logger in (("child", child), ("other", other)):
        logger.debug(f"{step} {name} debug")
        logger.log(logging.ERROR, f"{step} {name} error")
    for name in ("library", "urllib3"):
        logging.getLogger(name).debug(f"{step} {name} debug")
        logging.getLogger(name).info(f"{step} {name} info")


write("start")
LOG_LEVELS.change("a.b", logging.DEBUG)
write("parent")
for _ in range(30):
    child.error("unlimited", error="x")
    other.error("limited", error="x")
LOG_LEVELS.change("root", logging.CRITICAL)
LOG_LEVELS.change("a.b", None)
write("silent")
audit(principal="p", action="a", allowed=True)
LOG_LEVELS.change("root", logging.NOTSET)
write("all")
"""


def test_levels_are_inherited_and_reach_neither_libraries_debugging_nor_the_audit_log() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=120, check=True
    )
    events = Counter(json.loads(line)["event"] for line in done.stderr.splitlines())

    assert events.pop("limited") < events.pop("unlimited") == 30
    assert list(events) == [
        *("start child error", "start other error"),
        *("parent child debug", "parent child error", "parent other error"),
        "audit",
        *("all child debug", "all child error", "all other debug", "all other error"),
        "all library info",
    ]


AT_DEBUG = """
import logging
import structlog
from aquifer_rpc.settings import LogSettings
from aquifer_rpc.telemetry.log_setup import configure_logging

configure_logging(LogSettings(format="json", level="debug"))
structlog.get_logger("ours").debug("ours debug")
logging.getLogger("wilful").setLevel(logging.DEBUG)
for name in ("aiokafka.conn", "unheard_of", "wilful"):
    logging.getLogger(name).debug(f"{name} debug")
    logging.getLogger(name).info(f"{name} info")
assert not logging.getLogger("aiokafka.conn").isEnabledFor(logging.DEBUG)
"""


def test_a_process_that_starts_at_debug_logs_no_library_below_info():
    done = subprocess.run(
        [sys.executable, "-c", AT_DEBUG], capture_output=True, text=True, timeout=120, check=True
    )
    assert [json.loads(line)["event"] for line in done.stderr.splitlines()] == [
        "ours debug",
        *("aiokafka.conn info", "unheard_of info", "wilful info"),
    ]
