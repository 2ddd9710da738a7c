"""The released path of `aquifer_standalone.servers.postgres`.

`keep_importable` would load `aquifer_core` before the command can handle Ctrl-C.
"""

import sys

from aquifer_standalone.servers import postgres

sys.modules[__name__] = postgres
