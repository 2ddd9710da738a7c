"""The released path of `aquifer_standalone.servers.minio_server`."""

import sys

from aquifer_standalone.servers import minio_server

sys.modules[__name__] = minio_server
