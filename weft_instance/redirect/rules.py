"""The nftables commands that redirect one application's connections to its sidecar. Sans-IO.

The redirect table belongs to the process that loads it. Others cannot flush it, and the kernel deletes it
when that process ends. The guard table stays, and refuses the connections that nothing has redirected.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from weft.protocol.transparent import VIRTUAL_RANGE

REDIRECT_PREFIX = "weft_redirect_"
GUARD_PREFIX = "weft_guard_"
SERVICE_PATTERN = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"  # safe in the names of tables, units and files

_PRIORITY = -110  # before the NAT rules of Docker and firewalld, which start at -100
# Matches only SYN packets. Loading the first NAT rule turns conntrack on, which would then treat connections
# that are already open as new, and redirect them.
_NEW = "tcp flags & (fin|syn|rst|ack) == syn"
_CATALOG = "catalog"  # the set with the catalog's addresses; only the redirect table has it
_IN_CATALOG = f"ip daddr . tcp dport @{_CATALOG}"
_RESET = "counter reject with tcp reset"
_ELEMENTS_MAX = 500  # of one transaction, which must fit into a socket's buffer


@dataclass(frozen=True, slots=True)
class Redirect:
    """The settings for redirecting one application's mesh connections to its sidecar's `port`.

    The redirect applies to the processes of `cgroup` (a path below /sys/fs/cgroup), or else of `uid`.
    """

    service: str
    port: int
    uid: int = 0
    cgroup: str = ""
    addresses: tuple[tuple[str, int], ...] = ()  # real addresses to catch, besides the virtual range
    fail_open: bool = False
    catches_catalog: bool = False  # also the addresses that the sidecar names

    @property
    def table(self) -> str:
        return f"inet {REDIRECT_PREFIX}{self.service}"

    @property
    def caught(self) -> str:
        return self.cgroup.rpartition("/")[2] or f"uid {self.uid}"


def guard_table(service: str) -> str:
    return f"inet {GUARD_PREFIX}{service}"


def delete_guard(service: str) -> list[str]:
    """Returns nft commands that delete the guard table, which rejects connections that are not redirected.

    They add the table first, so a missing table is no error.
    """
    return [f"{verb} table {guard_table(service)}" for verb in ("add", "delete")]


def empty_guard_rules(service: str) -> list[str]:
    """Returns commands that empty the guard table, except for a dummy NAT rule. If no NAT rule were left,
    connections that are already redirected would hang."""
    table = guard_table(service)
    return [*delete_guard(service), f"add table {table}", *_dummy_nat_rules(table)]


def guard_rules(redirect: Redirect) -> list[str]:
    return [*empty_guard_rules(redirect.service), *_reject_rules(guard_table(redirect.service), redirect)]


def owned_table(redirect: Redirect) -> list[str]:
    """Returns commands that create the redirect table, which only its owning process can change. The table
    repeats the guard table's reject rules, because `nft flush ruleset` removes the guard table."""
    table = redirect.table
    priority = _PRIORITY - bool(redirect.cgroup)  # a cgroup's rule is more specific than a user's, so it wins
    return [
        f"add table {table} {{ flags owner; }}",
        f"add chain {table} catch {{ type nat hook output priority {priority}; }}",
        *_dummy_nat_rules(table),
        *_reject_rules(table, redirect),
        *_catalog_rules(redirect),
    ]


def lock_tables(redirect: Redirect) -> list[str]:
    """Returns commands that create empty tables as locks, so no two redirects share a port, user or slice."""
    caught = redirect.caught.replace(" ", "_").replace(":", "-")
    return [
        f"create table inet weft_claim_{claim} {{ flags owner; }}"
        for claim in (f"port_{redirect.port}", caught)
    ]


def initial_rules(redirect: Redirect) -> list[str]:
    return [*lock_tables(redirect), *guard_rules(redirect), *owned_table(redirect)]


def redirect_rules(redirect: Redirect) -> list[str]:
    action = f"counter redirect to :{redirect.port}"
    of_catalog = [_IN_CATALOG] if redirect.catches_catalog else []
    return [
        f"add rule {redirect.table} catch {to} {_NEW} {_source_match(redirect)} {action}"
        for to in (f"ip daddr {VIRTUAL_RANGE}", *_address_matches(redirect), *of_catalog)
    ]


def flush_redirect_rules(redirect: Redirect) -> list[str]:
    return [f"flush chain {redirect.table} catch"]


def catalog_changes(
    redirect: Redirect, loaded: set[tuple[str, int]], wanted: set[tuple[str, int]]
) -> Iterator[str]:
    """Yields the commands that turn the set of the catalog's addresses from `loaded` into `wanted`."""
    for verb, addresses in (("add", wanted - loaded), ("delete", loaded - wanted)):
        elements = [f"{host} . {port}" for host, port in sorted(addresses)]
        for at in range(0, len(elements), _ELEMENTS_MAX):
            listed = ", ".join(elements[at : at + _ELEMENTS_MAX])
            yield f"{verb} element {redirect.table} {_CATALOG} {{ {listed} }}"


def all_rules(redirect: Redirect) -> list[str]:
    return [*initial_rules(redirect), *redirect_rules(redirect)]


def _dummy_nat_rules(table: str) -> list[str]:
    return [
        f"add chain {table} keep_nat {{ type nat hook output priority {_PRIORITY}; }}",
        f'add rule {table} keep_nat meta length 0 redirect comment "never matches"',
    ]


def _reject_rules(table: str, redirect: Redirect) -> list[str]:
    """Returns rules that reject mesh connections which were not redirected to the sidecar. `weft redirect
    list` parses the nftables comment on the first rule."""
    rule = f"add rule {table} refuse"
    closed = [] if redirect.fail_open else _address_matches(redirect)
    comment = f"port {redirect.port} for {redirect.caught}"[:128]  # nft's limit
    return [
        f"add chain {table} refuse {{ type filter hook output priority 0; }}",
        f'{rule} ip daddr {VIRTUAL_RANGE} meta l4proto tcp {_RESET} comment "{comment}"',
        *(f"{rule} {to} {_NEW} {_source_match(redirect)} {_RESET}" for to in closed),
    ]


def _catalog_rules(redirect: Redirect) -> list[str]:
    if not redirect.catches_catalog:
        return []
    empty_set = f"add set {redirect.table} {_CATALOG} {{ type ipv4_addr . inet_service; }}"
    refusal = f"add rule {redirect.table} refuse {_IN_CATALOG} {_NEW} {_source_match(redirect)} {_RESET}"
    return [empty_set] if redirect.fail_open else [empty_set, refusal]


def _address_matches(redirect: Redirect) -> list[str]:
    return [f"ip daddr {host} tcp dport {port}" for host, port in redirect.addresses]


def _source_match(redirect: Redirect) -> str:
    return f'socket cgroupv2 level 1 "{redirect.cgroup}"' if redirect.cgroup else f"meta skuid {redirect.uid}"
