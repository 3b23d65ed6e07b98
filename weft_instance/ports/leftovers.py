"""Clears the nftables rules that killed instances have left in the way of a new instance's ports."""

import contextlib
import re

from weft.kernel.errors import EnvironmentProblem

from . import firewall, holder, user_rule
from .nftables import Nftables


def clear_leftovers(own_name: str, ports: frozenset[int]) -> None:
    """Opens `ports` in the tables that no process holds, and ends their guards of closed listeners."""

    def abandoned(lasting_prefix: str, held_prefix: str) -> set[str]:
        lasting = set(re.findall(rf"^table inet {lasting_prefix}(\S+)$", tables, re.MULTILINE))
        held = re.findall(rf"^table inet {held_prefix}(\S+)/[0-9]+$", tables, re.MULTILINE)
        return lasting - {*held, own_name, holder.FIREWALL}

    with contextlib.suppress(EnvironmentProblem):
        tables = Nftables().run("list tables")
        for name in abandoned(firewall.CLOSED_PREFIX, firewall.HELD_PREFIX):
            left = firewall.Firewall(name)
            left.close_only(left.closed() - ports)
            left.release()
        for name in abandoned(user_rule.USERS_PREFIX, user_rule.HELD_PREFIX):
            user_rule.UserRule(name).release()
