"""`wire.py SECONDS FD FD [FD FD]...` carries frames between pairs of tap devices, and delays those
of each pair's first.

It stands in for netem, which some kernels lack.
"""

import os
import select
import sys
import time
from collections import deque
from contextlib import suppress


def carry(delay_s, hosts, ports):
    other_end = dict(zip(hosts + ports, ports + hosts, strict=True))
    held = deque()
    while True:
        wait_s = max(0, held[0][0] - time.monotonic()) if held else None
        for tap in select.select(list(other_end), [], [], wait_s)[0]:
            frame = os.read(tap, 1 << 16)
            if tap in hosts:
                held.append((time.monotonic() + delay_s, other_end[tap], frame))
            else:
                held.appendleft((0, other_end[tap], frame))
        while held and held[0][0] <= time.monotonic():
            with suppress(OSError):  # The device is down.
                os.write(*held.popleft()[1:])


if __name__ == "__main__":
    taps = list(map(int, sys.argv[2:]))
    carry(float(sys.argv[1]), taps[::2], taps[1::2])
