"""Picks free ports for the options of `weft run` that have `env:VARIABLE` in place of a port number."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import click

from weft_instance.supervisor.instance import UPSTREAM_HOST
from weft_instance.supervisor.picked_ports import pick_all, pick_port

from .checks import address_variables, parse_http_target, port_variable
from .instance import parse_upstream


@dataclass(frozen=True, slots=True)
class Assignment:
    params: dict[str, Any]  # the command's options, with numbers in place of variables
    variables: dict[str, str]  # for the application


def assign_ports(service: str, params: Mapping[str, Any], environment: Mapping[str, str]) -> Assignment:
    """Picks a port for each `env:VARIABLE` in the options, and reserves them until this process ends.

    Returns the options with port numbers filled in, and the variables for the application. Raises UsageError
    or EnvironmentProblem.

    A variable of --port that is set already keeps its value: a process manager has chosen it, and a shell may
    have put it into the application's arguments. An upstream's variable is replaced, because an address from
    an image or a `.env` file would lead past the mesh, or be the same for all instances.
    """
    own = list(params["named_ports"].values() or filter(None, [params["port"]]))
    upstreams = [
        (text, address_variables(text.partition("=")[2], "--upstream")) for text in params["upstream"]
    ]
    of_own = [port for port in own if isinstance(port, str)]
    names = of_own + [its[-1] for _, its in upstreams if its]
    hosts = {its[0]: UPSTREAM_HOST for _, its in upstreams if len(its) > 1}
    if twice := [name for name in names if names.count(name) > 1 or name in hosts]:
        raise click.UsageError(f"env:{twice[0]} is given twice; each port needs its own variable")
    ports = {
        name: _preset_port(name, environment[name]) for name in of_own if environment.get(name, "").strip()
    }
    given = {*ports.values(), *own, params["sidecar_port"], params["redirect_port"]}
    given |= {parse_upstream(text).port for text, its in upstreams if not its}
    given |= {parse_http_target(params["check_http"])[1]} if params["check_http"] else set()
    if missing := [name for name in names if name not in ports]:
        ports |= pick_all(service, missing, given, params["state_dir"])
    resolved = {
        "port": ports.get(params["port"], params["port"]),
        "named_ports": {name: ports.get(port, port) for name, port in params["named_ports"].items()},
        "upstream": tuple(
            f"{text.partition('=')[0]}={ports[its[-1]]}" if its else text for text, its in upstreams
        ),
        "public_port": tuple(_with_number(text, ports) for text in params["public_port"]),
    }
    variables = hosts | {name: str(ports[name]) for name in names}
    if params.get("mesh_discovery"):
        address = params["discovery_addr"] or f"{UPSTREAM_HOST}:{pick_port(f'{service} discovery', given)}"
        resolved["discovery_addr"] = address
        variables["CONSUL_HTTP_ADDR"] = address
        variables |= {"CONSUL_HTTP_SSL": "false"} if environment.get("CONSUL_HTTP_SSL") else {}
    variables |= {its[0]: f"{UPSTREAM_HOST}:{ports[its[0]]}" for _, its in upstreams if len(its) == 1}
    return Assignment({**params, **resolved}, variables)


def _with_number(text: str, ports: Mapping[str, int]) -> str:
    return str(ports.get(port_variable(text.rpartition("=")[2], "--public-port"), text))


def _preset_port(name: str, text: str) -> int:
    if not re.fullmatch("[0-9]{1,5}", text.strip()) or not 0 < int(text) < 65536:
        raise click.UsageError(
            f"--port env:{name}: {name} is set, but not to a port number; unset it to get a free port"
        )
    return int(text)
