"""Entry point of the `aquifer` command."""

import io
import sys

from aquifer_rpc.process.gc_tuning import spare_what_was_loaded
from aquifer_rpc.settings import LogFormat, LogLevel, LogSettings
from aquifer_rpc.telemetry.log_setup import configure_logging

from aquifer_admin import cli


def main() -> None:
    """Runs the command line and exits."""
    spare_what_was_loaded()
    # Unconfigured, the libraries would log to standard output, and without escapes.
    configure_logging(LogSettings(format=LogFormat.CONSOLE, level=LogLevel.WARNING))
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    sys.exit(cli.main())


if __name__ == "__main__":
    main()
