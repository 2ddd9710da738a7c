"""The released path of `aquifer_standalone.servers.postgres`."""

import sys

from aquifer_standalone.servers import postgres

sys.modules[__name__] = postgres
