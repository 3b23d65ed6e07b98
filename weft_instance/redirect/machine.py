"""Looks up the programs, users, slices, routes and listeners that a transparent proxy's rules need."""

import pwd
import re
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem, UsageError
from weft.protocol.transparent import LISTENER_HOST, LISTENER_PORT, VIRTUAL_RANGE

CGROUPS = Path("/sys/fs/cgroup")
PORTS = range(LISTENER_PORT, LISTENER_PORT + 256)  # the ports to choose from; each sidecar needs its own

_PACKAGES = {"nft": "nftables", "ip": "iproute2"}
# The part of VIRTUAL_RANGE that gets a route. The whole range would include the broadcast address.
_ROUTED = IPv4Network("240.0.0.0/5")
_ROUTE = (str(_ROUTED), "dev", "lo", "src", LISTENER_HOST)

# Netlink constants and structs for listing sockets; see sock_diag(7).
_SOCK_DIAG = 4
_BY_FAMILY = 20
_DUMP_REQUEST = 0x301
_LISTENING = 1 << 10
_REQUEST = struct.Struct("=IHH8xBBxxI2s46x")
_REPLY = struct.Struct("=IH10x8x4s52xI")  # length, type, local address, uid


def find_program(name: str) -> str:
    """Returns the path of the program `name`, looking in sbin too. Raises EnvironmentProblem."""
    if path := shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin"):
        return path
    raise EnvironmentProblem(f"a redirect needs the program {name}; install the package {_PACKAGES[name]}")


def lookup_user(user: str) -> pwd.struct_passwd:
    """Looks up a user by name or uid. A uid needs no entry in /etc/passwd. Raises UsageError."""
    is_number = re.fullmatch("[0-9]{1,10}", user) and int(user) < 2**32 - 1
    try:
        return pwd.getpwuid(int(user)) if is_number else pwd.getpwnam(user)
    except KeyError, ValueError:
        if not is_number:
            raise UsageError(f"there is no user {user[:80]!r}; specify a local user name or UID") from None
    return pwd.struct_passwd((user, "x", int(user), int(user), "", "/", ""))


def owner_of(path: Path) -> int | None:
    try:
        return path.stat().st_uid
    except OSError:
        return None


def cgroup_of(slice_name: str) -> str:
    """Returns the cgroup path of a top-level systemd slice, in the form that nft expects."""
    return f"unified/{slice_name}" if (CGROUPS / "unified").is_dir() else slice_name


def cgroup_id(cgroup: str) -> int:
    """Returns the cgroup's inode number, by which nftables rules identify it. Raises EnvironmentProblem."""
    try:
        return (CGROUPS / cgroup).stat().st_ino
    except OSError:
        raise EnvironmentProblem(
            f"there is no cgroup {CGROUPS / cgroup}; start the slice, or pass --user"
        ) from None


def listener_uid(port: int) -> int | None:
    """Returns the owner of the listener on this loopback port. Raises EnvironmentProblem."""
    head = (_REQUEST.size, _BY_FAMILY, _DUMP_REQUEST)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
            request = _REQUEST.pack(*head, socket.AF_INET, socket.IPPROTO_TCP, _LISTENING, port.to_bytes(2))
            kernel.send(request)
            replies = kernel.recv(65536)
    except OSError as error:
        raise EnvironmentProblem(
            f"failed to list listening sockets ({error.strerror}); allow AF_NETLINK"
        ) from None
    owners: dict[str, int] = {}
    while len(replies) >= _REPLY.size:
        length, kind, address, uid = _REPLY.unpack_from(replies)
        if kind != _BY_FAMILY:
            raise EnvironmentProblem("the kernel cannot list listening sockets; load the module tcp_diag")
        owners[socket.inet_ntoa(address)] = uid
        replies = replies[length:]
    return owners.get(LISTENER_HOST, owners.get("0.0.0.0"))


def free_port(reserved: Collection[int]) -> int:
    """Returns the first port for a sidecar's redirect listener that is neither `reserved` nor in use.

    Raises EnvironmentProblem if there is none in PORTS.
    """
    for port in PORTS:
        if port not in reserved and listener_uid(port) is None:
            return port
    raise EnvironmentProblem(f"no port from {PORTS[0]} to {PORTS[-1]} is free; pass --redirect-port")


def check_range_unused() -> None:
    """Raises EnvironmentProblem if a real network lies in the mesh's virtual IP range, 240.0.0.0/4."""
    for network, device in _routes():
        if device != "lo" and network.subnet_of(VIRTUAL_RANGE) and network[0] != VIRTUAL_RANGE[-1]:
            raise EnvironmentProblem(
                f"{device} has a route to {network}, which a redirect of {VIRTUAL_RANGE} would cut off; "
                "use upstream ports on this machine"
            )


def has_route() -> bool:
    """Whether the mesh's virtual IP range has a route.

    Without one, `connect` fails before nftables can redirect.
    """
    return any(VIRTUAL_RANGE[1] in network for network, _ in _routes())


def ensure_route() -> None:
    """Routes the virtual range to loopback, unless it has a route. Raises EnvironmentProblem."""
    if not has_route():
        _ip_route("replace")


def remove_route() -> None:
    """Removes the route that `ensure_route` added, if any. Raises EnvironmentProblem."""
    if (_ROUTED, "lo") in _routes():
        _ip_route("delete")


def _ip_route(verb: str) -> None:
    done = subprocess.run([find_program("ip"), "route", verb, *_ROUTE], capture_output=True, text=True)
    if done.returncode:
        raise EnvironmentProblem(f"failed to {verb} the route to {_ROUTED}: {' '.join(done.stderr.split())}")


def _routes() -> list[tuple[IPv4Network, str]]:
    """Returns (network, device) for each route of the main table, except routes that reject."""

    def address(digits: str) -> IPv4Address:
        return IPv4Address(int(digits, 16).to_bytes(4, sys.byteorder))

    rows = map(str.split, Path("/proc/self/net/route").read_text().splitlines()[1:])
    return [(IPv4Network(f"{address(row[1])}/{address(row[7])}"), row[0]) for row in rows if row[0] != "*"]
