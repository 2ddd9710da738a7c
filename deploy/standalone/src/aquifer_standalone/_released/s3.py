"""The released path of `aquifer_standalone.servers.s3`."""

import sys

from aquifer_standalone.servers import s3

sys.modules[__name__] = s3
