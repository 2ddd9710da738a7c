"""One-command Aquifer on a bare machine: every process supervised on loopback."""

import os

__path__.append(os.path.join(__path__[0], "_released"))
