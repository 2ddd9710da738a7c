"""Gives every process of a writing release a neutral host name, because some of them store it."""

import socket

socket.gethostname = lambda: "localhost"
socket.getfqdn = lambda name="": name or "localhost"
