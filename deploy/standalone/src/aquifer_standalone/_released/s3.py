"""The released path of `aquifer_standalone.servers.s3`.

`keep_importable` would load `aquifer_core` before the command can handle Ctrl-C.
"""

import sys

from aquifer_standalone.servers import s3

sys.modules[__name__] = s3
