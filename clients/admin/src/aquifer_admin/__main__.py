"""Entry point of the `aquifer` command. It imports only what the chosen command needs."""
# ruff: noqa: PLC0415

import gc
import io
import sys

from aquifer_admin.interrupts import exiting_on_interrupt


def main() -> None:
    """Runs the command line and exits."""
    with exiting_on_interrupt("aquifer"):
        # Where Hypothesis is installed, kio would load it and write a cache into the working directory.
        sys.modules.setdefault("hypothesis", None)  # type: ignore[arg-type]
        gc.disable()  # Collecting would only slow the imports, which leave next to no garbage.
        from aquifer_admin import catalog, cli

        if commands_to_load := catalog.needed_by(sys.argv[1:]):
            catalog.build_app(commands_to_load)
            _configure_logging()
        gc.freeze()  # Later collections need not scan the objects that the imports created.
        gc.enable()
        if isinstance(sys.stdout, io.TextIOWrapper):
            # Characters that the output's encoding lacks are escaped, and cause no error.
            sys.stdout.reconfigure(errors="backslashreplace")
    sys.exit(cli.main())


def _configure_logging() -> None:
    """Configures logging. Otherwise the libraries would log to standard output, and without escapes."""
    from aquifer_rpc.settings import LogFormat, LogLevel, LogSettings
    from aquifer_rpc.telemetry.log_setup import configure_logging

    configure_logging(LogSettings(format=LogFormat.CONSOLE, level=LogLevel.WARNING))


if __name__ == "__main__":
    main()
