"""Runs the coordinator service: `python -m aquifer_coordinator`."""

from typing import NoReturn

from aquifer_rpc.process.gc_tuning import loading

with loading():
    from aquifer_rpc.process.service import run_service

    from aquifer_coordinator.app import serve
    from aquifer_coordinator.settings import ENV_PREFIX, CoordinatorSettings


def main() -> NoReturn:
    """Entry point of the command `aquifer-coordinator`."""
    run_service("aquifer-coordinator", CoordinatorSettings, ENV_PREFIX, serve)


if __name__ == "__main__":
    main()
