"""Kafka-protocol broker node with tiered storage."""

import importlib
import sys

from aquifer_core._moved import keep_importable

keep_importable(__name__, {"listening": "aquifer_broker.app.listening"})

# Where Hypothesis is installed, kio registers test strategies on import. That takes seconds and
# 150 MB, and writes a cache into the working directory. A None entry makes its import fail.
if "hypothesis" not in sys.modules:
    sys.modules["hypothesis"] = None  # type: ignore[assignment]
    try:
        importlib.import_module("kio.static.primitive")
    finally:
        del sys.modules["hypothesis"]
