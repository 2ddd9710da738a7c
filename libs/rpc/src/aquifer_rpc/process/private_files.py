"""Keeps the machine's other users out of the files that a process creates."""

import os
import stat


def keep_files_private() -> None:
    """Extends the umask so that other users get no access to new files. Workers inherit the umask.

    The group's permissions stay as the umask has them, because Kubernetes' `fsGroup` and backup
    agents rely on them. A repeated call changes nothing.
    """
    # The umask can be read only by setting it, so the inner call sets a strict one for a moment.
    os.umask(os.umask(stat.S_IRWXG | stat.S_IRWXO) | stat.S_IRWXO)
