"""Runs pytest in new network, mount and process namespaces, so that no packet leaves them and no
process outlives them.
"""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import suppress

from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from aquifer_standalone.kafka.plugin import plugin_jar

from hosts.network import ISOLATED

UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]

if __name__ == "__main__":
    command = [sys.executable, "-m", "pytest", *sys.argv[1:]]
    if shutil.which("unshare") and not subprocess.call([*UNSHARE, "true"]):
        # Maven has no network afterwards. A test that needs the jars reports why they are missing.
        with suppress(KafkaUnavailableError):
            asyncio.run(install())
            asyncio.run(plugin_jar())
        command = [*UNSHARE, *command]
        os.environ[ISOLATED] = "true"
    os.execvp(command[0], command)
