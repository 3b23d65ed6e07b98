"""From Consul's flags and keys to the command line of `weft dev`. Sans-IO."""

import argparse
import ipaddress
from collections.abc import Mapping
from typing import NamedTuple

from weft.formats.hcl import Value
from weft.formats.json_fields import require_type
from weft.kernel.errors import UsageError

from ..local_services.consul_keys import NODE_META, TOKEN

_LEVELS = {"trace": "debug", "debug": "debug", "info": "info", "warn": "warning", "err": "error"}
_LEVELS |= {"": "warning", "warning": "warning", "error": "error"}
_FLAG_BY_KEY = {
    "datacenter": "--datacenter",
    "node_name": "--node-name",
    "node_id": "--node-id",
    "connect.ca_config.cluster_id": "--cluster-id",
}
_MODES = ("disabled", "permissive", "enforcing")
_RATE_MAX = 1e9
_UNIX = "unix://"
_UNSPECIFIED = ("0.0.0.0", "::")


class UnsupportedSetting(UsageError):
    """Expected. The launcher does not support a setting. The message names the setting and the fix."""


class Launch(NamedTuple):
    arguments: list[str]  # the arguments of `weft`
    token: str  # the management token, or ""
    pid_file: str


def build_parser() -> argparse.ArgumentParser:
    """Builds a parser for Consul's flags, which take one dash or two, and a value after a space or `=`."""
    root = argparse.ArgumentParser(prog="consul", allow_abbrev=False)
    agent = root.add_subparsers(dest="command", required=True)
    version = agent.add_parser("version", help="print the version")
    version.add_argument("-format", "--format", choices=("pretty", "json"))
    options = agent.add_parser("agent", help="run `weft dev` with Consul's flags", allow_abbrev=False)
    for flag in ("config-file", "config-dir"):
        options.add_argument(f"-{flag}", f"--{flag}", action="append", default=[])
    for flag in ("dev", "server", "bootstrap", "ui"):
        options.add_argument(f"-{flag}", f"--{flag}", action="store_true")
    for flag in ("node", "node-id", "datacenter", "bind", "client", "data-dir", "pid-file", "log-level"):
        options.add_argument(f"-{flag}", f"--{flag}")
    for flag in ("http-port", "dns-port", "grpc-port", "grpc-tls-port", "bootstrap-expect"):
        options.add_argument(f"-{flag}", f"--{flag}", type=int)
    return root


_KEY_BY_FLAG = {
    "node": "node_name",
    "node_id": "node_id",
    "datacenter": "datacenter",
    "bind": "bind_addr",
    "client": "client_addr",
    "data_dir": "data_dir",
    "pid_file": "pid_file",
    "log_level": "log_level",
    "http_port": "ports.http",
    "dns_port": "ports.dns",
    "grpc_port": "ports.grpc",
    "grpc_tls_port": "ports.grpc_tls",
    "bootstrap_expect": "bootstrap_expect",
}


def apply_flags(config: Mapping[str, Value], options: argparse.Namespace) -> dict[str, Value]:
    flags = {key: getattr(options, flag) for flag, key in _KEY_BY_FLAG.items()}
    return {**config, **{key: value for key, value in flags.items() if value is not None}}


def plan_launch(config: Mapping[str, Value], *, dev: bool) -> Launch:
    """Translates a Consul agent's configuration to the arguments of `weft dev`. Raises UnsupportedSetting."""
    expect = _get_int(config, "bootstrap_expect", 1)
    if expect > 1:
        raise UnsupportedSetting(
            f"bootstrap_expect {expect}: this launcher runs one server; see weft server for more"
        )
    for key in ("addresses.http", "client_addr", "bind_addr"):
        for host in _get_hosts(config, key):
            _check_loopback(key, host)
    http = _get_int(config, "ports.http", 8500)
    dns = _get_int(config, "ports.dns", 8600)
    if http < 0:
        raise UnsupportedSetting("ports.http -1: the HTTP API cannot be turned off")
    grpc = _grpc_port(config, dev)
    arguments = ["dev", "--http-port", str(http), "--dns-port", str(dns), "--grpc-port", str(grpc)]
    for key, flag in _FLAG_BY_KEY.items():
        if text := _get_string(config, key):
            arguments += [flag, text]
    if (folder := _get_string(config, "data_dir")) and not dev:
        arguments += ["--data-dir", folder]
    for key in ("enable_script_checks", "enable_local_script_checks"):
        arguments += ["--" + key.replace("_", "-")] if _get_bool(config, key) else []
    if "peering.enabled" in config and not _get_bool(config, "peering.enabled"):
        arguments.append("--no-peering")
    arguments += [*_node_flags(config), *_socket_flags(config), "--log-level", _log_level(config)]
    arguments += _limit_flags(config) + _acl_flags(config)
    return Launch(arguments, _get_string(config, TOKEN), _get_string(config, "pid_file"))


def _log_level(config: Mapping[str, Value]) -> str:
    level = _get_string(config, "log_level").strip().lower()
    if level not in _LEVELS:
        raise UnsupportedSetting(f"log_level {level[:50]!r}: must be trace, debug, info, warn or error")
    return _LEVELS[level]


def _node_flags(config: Mapping[str, Value]) -> list[str]:
    meta = (key for key in config if key.startswith(NODE_META))
    arguments = [f"--node-meta={key.removeprefix(NODE_META)}={_get_string(config, key)}" for key in meta]
    host = next(iter(_get_hosts(config, "addresses.http") or _get_hosts(config, "client_addr")), "")
    is_another = host.startswith("127.") and host != "127.0.0.1"
    return [*arguments, "--client-address", host] if is_another else arguments


def _get_hosts(config: Mapping[str, Value], key: str) -> list[str]:
    hosts = _get_string(config, key).split()
    return [host for host in hosts if key != "addresses.http" or not host.startswith(_UNIX)]


def _socket_flags(config: Mapping[str, Value]) -> list[str]:
    """Translates Consul's settings for an HTTP Unix socket to flags. Raises UnsupportedSetting."""
    addresses = _get_string(config, "addresses.http").split()
    paths = [address.removeprefix(_UNIX) for address in addresses if address.startswith(_UNIX)]
    if paths[1:]:
        raise UnsupportedSetting("addresses.http: must be a single Unix socket")
    if not paths:
        return []
    user, group, mode = (_get_string(config, f"unix_sockets.{key}") for key in ("user", "group", "mode"))
    arguments = [f"--http-socket={paths[0]}", f"--http-socket-owner={user}:{group}"]
    return [*arguments, f"--http-socket-mode={mode}"] if mode else arguments


def _grpc_port(config: Mapping[str, Value], dev: bool) -> int:
    """Returns the gRPC port. Weft always opens one, with TLS, so "disabled" becomes 0 (any free port)."""
    default = 8502 if dev else 0
    port = _get_int(config, "ports.grpc_tls", -1)
    return max(0, port if port > 0 else _get_int(config, "ports.grpc", default))


def _limit_flags(config: Mapping[str, Value]) -> list[str]:
    """Translates Consul's `limits` settings to flags. A rate of -1 is no limit. Raises UnsupportedSetting."""
    arguments = []
    if mode := _get_string(config, "limits.request_limits.mode"):
        if mode not in _MODES:
            raise UnsupportedSetting(
                f"limits.request_limits.mode {mode[:50]!r}: must be one of {', '.join(_MODES)}"
            )
        arguments += ["--request-limits-mode", mode]
    for name in ("read_rate", "write_rate"):
        rate = config.get(f"limits.request_limits.{name}")
        if rate is None or rate == -1:
            continue
        if not isinstance(rate, int | float) or isinstance(rate, bool) or not 0 <= rate <= _RATE_MAX:
            raise UnsupportedSetting(f"limits.request_limits.{name} must be a number of requests per second")
        arguments += [f"--request-limits-{name.replace('_', '-')}", str(rate)]
    if maximum := _get_int(config, "limits.http_max_conns_per_client", 0):
        arguments += ["--http-max-conns-per-client", str(maximum)]
    return arguments


def _acl_flags(config: Mapping[str, Value]) -> list[str]:
    """Translates the `acl` settings to flags. As in Consul, the default intention follows the ACL default."""
    if not _get_bool(config, "acl.enabled"):
        return []
    policy = _get_string(config, "acl.default_policy") or "allow"
    if policy not in ("allow", "deny"):
        raise UnsupportedSetting(f"acl.default_policy {policy[:50]!r}: must be allow or deny")
    listing = ["--acl-enable-key-list-policy"] if _get_bool(config, "acl.enable_key_list_policy") else []
    return ["--acl", "--acl-default-policy", policy, "--default-intention", policy, *listing]


def _check_loopback(key: str, address: str) -> None:
    if not address or address in _UNSPECIFIED or address == "localhost":
        return
    try:
        if ipaddress.ip_address(address).is_loopback:
            return
    except ValueError:
        pass
    raise UnsupportedSetting(
        f"{key} {address[:100]!r}: this launcher listens on 127.0.0.1 only; "
        "run weft server with --bind and --plain-http-address"
    )


def _get_string(config: Mapping[str, Value], key: str) -> str:
    return require_type(config.get(key), str, UnsupportedSetting, key)


def _get_int(config: Mapping[str, Value], key: str, default: int) -> int:
    value = config.get(key)
    if value is None:
        return default
    if not isinstance(value, int) or isinstance(value, bool) or not -1 <= value <= 65535:
        raise UnsupportedSetting(f"{key} must be a number from -1 to 65535")
    return value


def _get_bool(config: Mapping[str, Value], key: str) -> bool:
    return require_type(config.get(key), bool, UnsupportedSetting, key)
