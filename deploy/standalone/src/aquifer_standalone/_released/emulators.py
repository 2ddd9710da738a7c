"""The released path of `aquifer_standalone.servers.emulators`."""

import sys

from aquifer_standalone.servers import emulators

sys.modules[__name__] = emulators
