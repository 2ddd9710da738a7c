"""The released path of `aquifer_standalone.servers.postgres_programs`."""

import sys

from aquifer_standalone.servers import postgres_programs

sys.modules[__name__] = postgres_programs
