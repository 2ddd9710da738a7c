"""Kafka-protocol broker node with tiered storage."""

import importlib
import sys

# Where Hypothesis is installed, kio registers test strategies on import. That takes seconds and
# 150 MB, and writes a cache into the working directory. A None entry makes its import fail.
if "hypothesis" not in sys.modules:
    sys.modules["hypothesis"] = None  # type: ignore[assignment]
    try:
        importlib.import_module("kio.static.primitive")
    finally:
        del sys.modules["hypothesis"]
