"""Entry point of `aquifer-metadata` and `aquifer-metadata migrate [REVISION]`."""

import sys
from functools import partial
from typing import Final, NoReturn

from aquifer_rpc.process.gc_tuning import loading

with loading():
    from aquifer_rpc.process.service import run_service

    from aquifer_metadata.app import migrate_only, serve
    from aquifer_metadata.settings import PREFIX, MetadataSettings

_MAX_ARGUMENTS: Final = 2


def main() -> NoReturn:
    """Entry point of the command."""
    arguments = sys.argv[1:]
    if arguments[:1] == ["migrate"] and len(arguments) <= _MAX_ARGUMENTS:
        migration = partial(migrate_only, revision=arguments[-1] if arguments[1:] else "head")
        run_service("aquifer-metadata", MetadataSettings, PREFIX, migration, [], listens=False)
    run_service("aquifer-metadata", MetadataSettings, PREFIX, serve, arguments)


if __name__ == "__main__":
    main()
