"""Sorts the options of a long help under headings. Only `--help` loads this module."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

import click

FIRST = "Options"
TOPICS = {
    "Health checks": "--check-*",
    "Judging a canary": "--max-error-rate --max-4xx-rate --max-p99 --no-compare --min-requests --patience",
    "Stopping": "--stop-signal --stop-timeout --drain-timeout --linger",
    "Mesh discovery": "--mesh-discovery --discovery-addr",
    "The application's metrics": "--metrics-path --metrics-port",
    "Transparent proxy": "--redirect --redirect-port --catch --catch-catalog --fail-open",
    "Proxy": "--sidecar-port --registry --admin-* --state-dir --workers --takeover --reload --prometheus-*",
    "Cluster": "--datacenter --node-* --cluster-id --bootstrap-expect --retry-join --share-dir --consensus "
    "--no-peering",
    "Addresses and ports": "--client-address --server-port --http-port --https-port --grpc-port --agent-port "
    "--peering-port --xds-port --plain-http-* --http-socket*",
    "Access control": "--acl* --default-intention --management-token* --agent-token-file "
    "--default-token-file --definitions-token-file",
    "Certificates and keys": "--tls-* --ca-key-file --leaf-ttl --join-token",
    "This machine's services": "--config-dir --enable-*script-checks --sync-interval",
    "Lost agents": "--agent-lost-after --reconnect-timeout --ephemeral-timeout",
    "DNS": "--dns-*",
    "Web UI": "--no-ui --ui-*",
    "Snapshots": "--snapshot-*",
    "Audit log": "--audit-*",
    "Limits": "--request-limits-* --http-max-conns-per-client --max-watches-* --max-proxies",
    "Logs and readiness": "--log-* --ready-file",
    "Connection to the registry": "--http-addr --grpc-addr --grpc-ca-file --cluster --token --token-file "
    "--ca-file",
}
"""The headings in their order, each with the shell patterns of its flags."""


def group_options(
    options: Iterable[click.Parameter], usual: Sequence[str]
) -> dict[str, list[click.Parameter]]:
    """Groups the options by their heading in the help.

    The first group begins with the `usual` flags, in their order. It also gets the options without a topic.
    """
    by_flag = {option.opts[0]: option for option in options}
    groups = {heading: list[click.Parameter]() for heading in (FIRST, *TOPICS)}
    groups[FIRST] += [by_flag.pop(flag) for flag in usual]
    for flag, option in by_flag.items():
        groups[_topic_of(flag)].append(option)
    return {heading: group for heading, group in groups.items() if group}


def _topic_of(flag: str) -> str:
    for heading, patterns in TOPICS.items():
        if any(fnmatchcase(flag, pattern) for pattern in patterns.split()):
            return heading
    return FIRST
