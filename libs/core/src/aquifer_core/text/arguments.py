"""Parses a program's command line."""

import argparse
from typing import Any


class Parser(argparse.ArgumentParser):
    """Refuses a single-valued option that is given twice with different values.

    `argparse` would silently keep the last one.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.register("action", None, _StoreOnce)


class _StoreOnce(argparse.Action):
    def __call__(
        self, parser: Any, namespace: Any, values: Any, option_string: str | None = None
    ) -> None:
        if vars(namespace).setdefault(f"_first_{self.dest}", values) != values:
            raise argparse.ArgumentError(self, "it is given twice, and takes one value")
        setattr(namespace, self.dest, values)
