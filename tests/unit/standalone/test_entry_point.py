"""Ctrl-C while `aquifer-standalone` loads."""

import subprocess
import sys

_INTERRUPTED_AT_IMPORT = """
import runpy, signal, sys

def interrupt(event, arguments):
    if event == "import" and arguments[0].startswith("aquifer_core"):
        signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(interrupt)
runpy.run_module("aquifer_standalone", run_name="__main__")
"""


def test_an_early_interrupt_is_one_line():
    command = [sys.executable, "-c", _INTERRUPTED_AT_IMPORT, "--version"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (130, "aquifer-standalone: interrupted\n")
