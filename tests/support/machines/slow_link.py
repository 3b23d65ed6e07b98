"""A cable that takes its time, for kernels without netem: `python slow_link.py TAP TAP SECONDS`.

It makes both TAP devices, says "ready", and passes each frame from one to the other after the delay.
"""

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000  # linux/if_tun.h
FRAME_BYTES_MAX = 65536


def tap(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return device


def carry(one: int, other: int, delay_s: float) -> None:
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([one, other], [], [], wait_s)[0]:
            target = other if source == one else one
            under_way.append((time.monotonic() + delay_s, target, os.read(source, FRAME_BYTES_MAX)))
        while under_way and under_way[0][0] <= time.monotonic():
            _, target, frame = under_way.popleft()
            with contextlib.suppress(OSError):  # the device is not up yet
                os.write(target, frame)


if __name__ == "__main__":
    ends = tap(sys.argv[1]), tap(sys.argv[2])
    print("ready", flush=True)
    carry(*ends, float(sys.argv[3]))
