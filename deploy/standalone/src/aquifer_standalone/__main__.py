"""Entry point of the `aquifer-standalone` command."""

from aquifer_admin.interrupts import INTERRUPTED, exiting_on_interrupt


def main() -> None:
    """Runs the command line and exits."""
    try:
        with exiting_on_interrupt("aquifer-standalone"):
            from aquifer_standalone import cli  # noqa: PLC0415
        cli.main()
    except KeyboardInterrupt:
        raise SystemExit(INTERRUPTED) from None


if __name__ == "__main__":
    main()
