"""Keeps the machine's other users out of the files that a process creates."""

import os
import stat


def keep_files_private() -> None:
    """Adds the permissions of other users to the umask, which workers inherit. Idempotent.

    The group's permissions stay as the umask has them, because Kubernetes' `fsGroup` and backup agents rely on them.
    """
    os.umask(os.umask(stat.S_IRWXG | stat.S_IRWXO) | stat.S_IRWXO)
