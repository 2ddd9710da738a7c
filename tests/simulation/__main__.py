"""Starts the simulation in an interpreter whose hashes and addresses repeat."""

import ctypes
import os
import sys

from simulation.machine.world import install_clocks

_ADDR_NO_RANDOMIZE = 0x0040000

if "AQUIFER_SIMULATION" not in os.environ:
    # The hash of None and the order of protobuf's maps depend on addresses. Where a sandbox
    # refuses this call, a seed repeats only within one command.
    ctypes.CDLL(None).personality(_ADDR_NO_RANDOMIZE)
    os.execve(
        sys.executable,
        sys.orig_argv,
        os.environ | {"PYTHONHASHSEED": "0", "AQUIFER_SIMULATION": ""},
    )

os.environ["AQUIFER_PRIVATE_NETWORK"] = "true"  # The simulated hosts open no real port.
install_clocks()

from simulation.runner import main  # noqa: E402

sys.exit(main())
