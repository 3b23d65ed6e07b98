"""The requests, such as "drain", from `weft run` or a systemd unit to an instance's supervisor. Sans-IO.

They are the steps by which an application starts and stops, and by which its sidecar is replaced.
"""

from enum import StrEnum

UPSTREAMS_S = 15.0  # the longest wait for upstreams, since two services may be waiting for each other


class Step(StrEnum):
    GREET = "greet"  # is done once the instance's owner answers
    AWAIT_UPSTREAMS = "await-upstreams"
    ADMIT = "admit"  # the application starts
    DRAIN = "drain"  # it is about to stop
    RELABEL = "relabel"  # the one that is about to start has other metadata
    # Only a runner asks for these:
    EXITED = "exited"  # its main process has exited by itself
    HURRY = "hurry"  # skip the waits for open calls
    END = "end"  # leave the mesh, and exit
    # A hot restart:
    RELOAD = "reload"  # start a successor, which asks for the next two
    INHERIT = "inherit"
    TAKE_OVER = "take-over"
