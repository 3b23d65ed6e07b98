"""Closes the ports that an old ingress gateway would serve wrongly, because it ignores unknown fields."""

from dataclasses import replace

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.filters import is_guarding, needs_filters

from .plan import GatewayPlan


def without_filters(plan: GatewayPlan) -> GatewayPlan:
    """One guard closes all ports, since a client could forge its headers at any other port."""
    ports = plan.resources.get("ingress", pb.Resource()).ingress.ports
    has_guard = any(map(is_guarding, ports))
    closed = {it.port for it in ports if has_guard or needs_filters(it)}
    if not closed:
        return plan
    resource = pb.Resource(ingress=plan.resources["ingress"].ingress)
    resource.ingress.ClearField("ports")
    resource.ingress.ports.extend(it for it in ports if it.port not in closed)
    numbers = ", ".join(map(str, sorted(closed)))
    why = f"ingress: this gateway is too old for its entries; upgrade it (closes {numbers})"
    return replace(plan, resources={**plan.resources, "ingress": resource}, left_out=(*plan.left_out, why))
