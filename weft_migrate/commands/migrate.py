"""`weft migrate`: moves the configuration of App Mesh, Consul or Istio to Weft."""

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.kernel.errors import UsageError
from weft_cli.options.basic import GroupedCommand, input_label, parse_pair, read_text_or_stdin

from ..apply import Migration, plan_options
from ..consul import PARTS, connect, consul_options, read_dump
from .migrate_bridge import bridge

if TYPE_CHECKING:
    from ..translators.documents import Document

EXPORT_SUFFIXES = (".json", ".yaml", ".yml", ".template", ".tfstate")
_takes_files = click.argument("paths", metavar="PATH...", nargs=-1, required=True)


@click.group()
def command() -> None:
    """Move from App Mesh, Consul or Istio.

    Each command shows a plan, and lists what does not carry over. Only --apply changes a registry.
    """


command.add_command(bridge)


@command.command(cls=GroupedCommand)
@_takes_files
@click.option("--mesh", default="", metavar="NAME", help="The mesh to move, if the input has several.")
@click.option(
    "--parameter",
    multiple=True,
    metavar="NAME=VALUE",
    help="A parameter, import or attribute of a CloudFormation stack. May be repeated.",
)
@click.option(
    "--no-redirect",
    is_flag=True,
    help="Give each backend a loopback address, and do not use the transparent proxy.",
)
@click.option(
    "--no-default-retries",
    is_flag=True,
    help="Do not add the two retries that App Mesh gives to a route without a policy.",
)
@plan_options
def appmesh(paths: Sequence[str], mesh: str, parameter: Sequence[str], **params: Any) -> int:
    """Move a mesh of AWS App Mesh.

    Each PATH is a file, a directory, or "-" for standard input. The files hold the output of `aws appmesh
    describe-*`, CloudFormation templates, Terraform state, manifests of the EKS controller or ECS task
    definitions.
    """
    from ..translators.appmesh.translate import Options, translate

    parameters = dict(parse_pair(pair, "--parameter") for pair in parameter)
    options = Options(mesh, parameters, not params["no_redirect"], not params["no_default_retries"])
    migration = Migration(params)
    return migration.run(translate(_read_documents(paths), options, migration.target()))


@command.command(cls=GroupedCommand)
@_takes_files
@click.option(
    "--namespace",
    default="default",
    show_default=True,
    metavar="NAME",
    help="The namespace whose services keep their names. Others become NAME.NAMESPACE.",
)
@click.option(
    "--root-namespace",
    default="istio-system",
    show_default=True,
    metavar="NAME",
    help="The namespace whose policies apply to the whole mesh.",
)
@click.option(
    "--trust-domain",
    default="cluster.local",
    show_default=True,
    metavar="DOMAIN",
    help="Istio's trust domain.",
)
@click.option(
    "--identity",
    multiple=True,
    metavar="NAMESPACE/ACCOUNT=SERVICE",
    help="The service of a service account that has no workload in the input. May be repeated.",
)
@click.option(
    "--faults-until",
    type=click.DateTime(["%Y-%m-%d", "%Y-%m-%dT%H:%M:%SZ"]),
    metavar="DATE",
    help="Carry injected faults over, and end them at this date or time in UTC.",
)
@plan_options
def istio(paths: Sequence[str], identity: Sequence[str], faults_until: datetime | None, **params: Any) -> int:
    """Move the resources of Istio.

    Each PATH is a file, a directory, or "-" for standard input. Give Services and workloads too: they say
    which service a label or a service account stands for.
    """
    from ..translators.istio.inventory import Options
    from ..translators.istio.translate import translate

    options = Options(
        namespace=params["namespace"],
        root_namespace=params["root_namespace"],
        trust_domain=params["trust_domain"],
        identities=[parse_pair(pair, "--identity", "NAMESPACE/ACCOUNT=SERVICE") for pair in identity],
        faults_until=f"{faults_until.isoformat()}Z" if faults_until else "",
    )
    migration = Migration(params)
    return migration.run(translate(_read_documents(paths), options, migration.target()))


@command.command(cls=GroupedCommand)
@consul_options
@click.option("--only", multiple=True, type=click.Choice(PARTS), help="Move only this part. May be repeated.")
@click.option(
    "--agent",
    multiple=True,
    metavar="HOST:PORT",
    help="Also read the services of this Consul agent. May be repeated.",
)
@click.option(
    "--definitions",
    multiple=True,
    metavar="PATH",
    help="A file or directory with an agent's service definitions. May be repeated.",
)
@plan_options
def consul(only: Sequence[str], agent: Sequence[str], definitions: Sequence[str], **params: Any) -> int:
    """Move a running Consul datacenter.

    The command copies ACLs, config entries, intentions, keys, prepared queries and external services.
    It only reads Consul.
    """
    from ..translators.consul.translate import translate

    migration = Migration(params)
    source, *agents = (connect(params, migration.weft, address) for address in ("", *agent))
    dump = read_dump(source, only or PARTS, agents, _expand_paths(definitions, (".hcl", ".json")))
    return migration.run(translate(dump, migration.target(dump.settings.datacenter)), dump.kinds)


def _read_documents(paths: Sequence[str]) -> list[Document]:
    from ..translators.documents import FILE_BYTES_MAX, parse

    names = map(str, _expand_paths(paths, EXPORT_SUFFIXES))
    return [
        document
        for name in names
        for document in parse(read_text_or_stdin(name, "", FILE_BYTES_MAX), input_label(name))
    ]


def _expand_paths(paths: Sequence[str], suffixes: Sequence[str]) -> list[Path]:
    files = []
    for path in map(Path, paths):
        if not path.is_dir():
            files.append(path)
            continue
        fitting = (file for file in path.rglob("*") if file.suffix.lower() in suffixes and not file.is_dir())
        within = sorted(file for file in fitting if "/." not in f"/{file.relative_to(path)}")
        if not within:
            raise UsageError(f"{path}: has no file that ends in {', '.join(suffixes)}")
        files += within
    return list(dict.fromkeys(files))
