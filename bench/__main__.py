"""`python -m bench`: see the package."""

import re
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import click

from sidecar import compiled
from weft.kernel.errors import WeftError

from . import (
    agent,
    agent_sides,
    envoy,
    features,
    footprint,
    gateways,
    haproxy,
    idle,
    ingress,
    load,
    mesh,
    mirrors,
    nginx,
    real,
    registry,
    registry_api,
    registry_api_report,
    registry_report,
    registry_servers,
    report,
    results,
    run,
    start,
    streams,
)
from .fleet import run as fleet
from .pair import Start
from .processes import end_on_signals
from .uneven import report as uneven_report
from .uneven import run as uneven
from .uneven.scenes import SCENES, SEED, USUAL, VARIANTS, Scene, Variant
from .workloads import WORKLOADS

_REGISTRY, _API, _IDLE, _MIRRORS = "registry", "registry-api", "W5", "mirrors"
_GATEWAYS, _FEATURES, _START, _STREAMS = "gateways", "features", "start", "streams"
_AGENT, _SIDECAR, _INGRESS, _FLEET = "agent", "sidecar", "ingress", "fleet"
_FOOTPRINT, _LOAD = "footprint", "load"
_PARTS = (
    _FOOTPRINT,
    _IDLE,
    _FEATURES,
    _START,
    _MIRRORS,
    _GATEWAYS,
    _INGRESS,
    _STREAMS,
    _REGISTRY,
    _API,
    _AGENT,
    _FLEET,
    _LOAD,
)
_SIDES = run.PAIRS | run.ON_REQUEST
_PART, _SIDE = click.Choice([_SIDECAR, *WORKLOADS, *_PARTS]), click.Choice(list(_SIDES))
_VARIANT, _SCENE = click.Choice(list(VARIANTS)), click.Choice(list(SCENES))
_FEATURE_PAIRS_PER_ROUND = 3  # each pair is two short samples
_IDLE_ROUNDS_MAX = 3  # memory varies little
_STREAM_ROUNDS_MAX = 3  # the link decides the rates
# pairs of windows; a p99 needs 200,000 requests of each kind: --rounds 5 --seconds 6
_MIRROR_PAIRS_PER_S = 42


@click.command()
@click.option("--only", multiple=True, type=_PART, help="Only this part; may be repeated.")
@click.option("--side", "wanted", multiple=True, type=_SIDE, help="Only this side; nothing is recorded.")
@click.option(
    "--before",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Also run this other checkout; nothing is recorded.",
)
@click.option(
    "--rows", default="", help="A pattern: only these rows of features, ingress, registry; records nothing."
)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1, 100))
@click.option("--seconds", default=3.0, show_default=True, type=click.FloatRange(0.05, 600), help="Of a run.")
@click.option("--variant", "variants", multiple=True, type=_VARIANT, help="Of load; may be repeated.")
@click.option("--scene", "scenes", multiple=True, type=_SCENE, help="Of load; nothing is recorded.")
@click.option("--seed", default=SEED, show_default=True, help="Of load; with another, nothing is recorded.")
def main(
    only: tuple[str, ...],
    wanted: tuple[str, ...],
    before: Path | None,
    rows: str,
    rounds: int,
    seconds: float,
    variants: tuple[str, ...],
    scenes: tuple[str, ...],
    seed: int,
) -> None:
    """Sidecars side by side with Envoy and HAProxy, the registry with etcd, an agent with Consul's."""
    end_on_signals()
    workloads = [name for name in WORKLOADS if {name, _SIDECAR} & set(only or [_SIDECAR])]
    pairs = {name: _SIDES[name] for name in wanted or run.PAIRS}
    ingresses = {name: it for name, it in ingress.SIDES.items() if not wanted or name in wanted}
    wefts: dict[str, Sequence[str]] = {"weft": mesh.WEFT}
    try:
        re.compile(rows)
    except re.error as error:
        raise click.BadParameter(str(error), param_hint="--rows") from None
    if (variants or scenes or seed != SEED) and _LOAD not in only:
        raise click.UsageError("--variant, --scene and --seed need --only load")
    if wanted and _LOAD in only:
        raise click.UsageError("--only load always runs all of its sides")
    if before:
        if not (before / "sidecar" / "__init__.py").exists():
            raise click.BadParameter(f"{before} is no checkout of Weft", param_hint="--before")
        if set(only) & set(_PARTS) - {_FEATURES, _INGRESS, _FOOTPRINT, _REGISTRY, _AGENT}:
            raise click.UsageError(
                "--before compares workloads, features, ingress, footprint, registry, agent"
            )
        wefts["before"], only = mesh.of_checkout(before), only or (_SIDECAR,)
        pairs["before"] = partial(mesh.start, weft=wefts["before"])
        ingresses["before"] = partial(mesh.start_ingress, weft=wefts["before"])
    try:
        if workloads:
            _sidecar(workloads, pairs, rounds, seconds)
        if _IDLE in (only or [_IDLE]):
            _idle(wanted or ("weft", "envoy"), min(rounds, _IDLE_ROUNDS_MAX))
        if _FEATURES in only or not (only or wanted):
            _features(rounds * _FEATURE_PAIRS_PER_ROUND, wefts, rows, records=not (wanted or before or rows))
        if _START in (only or [_START]) and not wanted:
            _start(rounds)
        if _FOOTPRINT in (only or [_FOOTPRINT]) and not wanted:
            _footprint(min(rounds, _IDLE_ROUNDS_MAX), before)
        if _MIRRORS in (only or [_MIRRORS]) and not wanted:
            _mirrors(int(rounds * seconds * _MIRROR_PAIRS_PER_S))
        if _GATEWAYS in (only or [_GATEWAYS]) and not wanted:
            _gateways(rounds, seconds)
        if _INGRESS in only or not (only or wanted):
            _ingress(rounds, seconds, ingresses, rows)
        if _STREAMS in only:  # it needs a network namespace
            _streams(min(rounds, _STREAM_ROUNDS_MAX))
        if _REGISTRY in (only or [_REGISTRY]) and not wanted:
            _registry(rounds, seconds, wefts.get("before", ()), rows)
        if {_REGISTRY, _API} & set(only or [_API]) and not (wanted or before or rows):
            _api(rounds, seconds)
        if _AGENT in (only or [_AGENT]) and not wanted:
            _agent(rounds, wefts.get("before", ()))
        if _FLEET in only:  # it takes a quarter of an hour
            _fleet()
        if _LOAD in only:  # it takes twelve minutes
            chosen = [scene for name, scene in SCENES.items() if not scenes or name in scenes]
            _load([VARIANTS[it] for it in variants] or USUAL, chosen, seed)
    except WeftError as error:
        click.echo(f"bench: {error}", err=True)
        sys.exit(error.exit_code)
    except KeyboardInterrupt:
        sys.exit(130)


def _sidecar(workloads: list[str], pairs: dict[str, Start], rounds: int, seconds: float) -> None:
    found = run.compare(workloads, pairs, rounds, seconds, click.echo)
    report.print_table(found)
    if compiled.load():
        click.echo(f"Nothing is recorded: the hot path is {compiled.describe_mode()}.")
    elif pairs == run.PAIRS:
        _record(found, rounds)


def _idle(wanted: tuple[str, ...], rounds: int) -> None:
    found = idle.compare({name: _SIDES[name] for name in wanted}, rounds, click.echo)
    if "ratio" not in found:
        return
    about = results.about(_command(), "bench.idle_callers", rounds, envoy.version())
    _publish("idle", {_IDLE: found}, {_IDLE: about}, idle.markdown(found, report.measured(about)))


def _features(rounds: int, wefts: Mapping[str, Sequence[str]], rows: str, *, records: bool) -> None:
    for side, weft in wefts.items():
        found = features.measure(rounds, click.echo, rows=rows, weft=weft)
        table = features.markdown(found)
        click.echo(f"{report.SIDES[side]}:\n{table}")
        if records:
            about = results.about(_command(), real.version(), rounds, "")
            _publish(_FEATURES, found, about, f"{table}\n\n{report.measured(about)}")


def _fleet() -> None:
    runs = {title: fleet.measure(*it, click.echo) for title, it in fleet.PUBLISHED.items()}
    about = results.about(_command(), "", 1, "")
    _publish(_FLEET, runs, about, f"{fleet.markdown(runs)}\n\n{report.measured(about)}")


def _load(variants: Sequence[Variant], scenes: Sequence[Scene], seed: int) -> None:
    about = results.about(_command(), real.version(), 1, f"{envoy.version()}, {haproxy.version()}")
    for variant in variants:
        found = uneven.measure(variant, scenes, seed, click.echo)
        click.echo(f"\n{uneven_report.of_variant(variant, found)}\n\n{uneven_report.details(found)}\n")
        if seed == SEED and len(scenes) == len(SCENES):
            kept = _save(_LOAD, {variant.name: found}, {variant.name: about})
            report.update_page(_LOAD, uneven_report.markdown(kept[_LOAD], kept["about"][_LOAD]))
            if variant is USUAL[0]:
                report.update_page(_LOAD, uneven_report.headline(found), report.README)


def _start(rounds: int) -> None:
    found = start.measure(rounds)
    click.echo(table := start.markdown(found))
    about = results.about(_command(), "", rounds, "")
    _publish(_START, found, about, f"{table}\n\n{report.measured(about)}")


def _footprint(rounds: int, before: Path | None) -> None:
    found = footprint.measure(rounds, None, click.echo)
    click.echo(table := footprint.markdown(found))
    if before:
        click.echo(f"{before}:\n{footprint.markdown(footprint.measure(rounds, before, click.echo))}")
    else:
        about = results.about(_command(), "", rounds, "")
        _publish(_FOOTPRINT, found, about, f"{table}\n\n{report.measured(about)}")


def _mirrors(pairs: int) -> None:
    found = mirrors.measure(max(1, pairs), click.echo)
    about = results.about(_command(), "bench.open_loop", pairs, "")
    _publish(_MIRRORS, found, about, mirrors.markdown(found, report.measured(about)))


def _gateways(rounds: int, seconds: float) -> None:
    about = results.about(_command(), load.generator_name(WORKLOADS["W1"]), rounds, envoy.version())
    found = gateways.measure(rounds, seconds, click.echo)
    table = gateways.markdown(found, report.measured(about))
    click.echo(table)
    _publish(_GATEWAYS, found, about, table)


def _ingress(rounds: int, seconds: float, sides: Mapping[str, ingress.Start], rows: str) -> None:
    found = ingress.measure(rounds, seconds, click.echo, sides, rows)
    click.echo(table := ingress.markdown(found))
    if sides == ingress.SIDES and not rows:
        about = results.about(_command(), real.version(), rounds, f"{envoy.version()}, {nginx.version()}")
        _publish(_INGRESS, found, about, f"{table}\n\n{report.measured(about)}")


def _streams(rounds: int) -> None:
    about = results.about(_command(), "curl", rounds, envoy.version())
    found = streams.measure(rounds, click.echo)
    click.echo(table := streams.markdown(found, report.measured(about)))
    _publish(_STREAMS, found, about, table)


def _registry(rounds: int, seconds: float, before: Sequence[str], rows: str) -> None:
    if before or rows:
        registry_report.print_tables(registry.consensus(rounds, seconds, click.echo, before, rows))
        return
    version = registry_servers.etcd_version()
    found = {**registry.consensus(rounds, seconds, click.echo), "scale": registry.scale(click.echo)}
    registry_report.print_tables(found)
    about = results.about(_command(), "bench.registry_load", rounds, version)
    about["etcd"] = about.pop("peers")
    _publish(_REGISTRY, found, about, registry_report.markdown(found, about))


def _api(rounds: int, seconds: float) -> None:
    found = registry_api.measure(rounds, seconds, click.echo)
    registry_api_report.print_tables(found)
    about = results.about(_command(), "bench.registry_clients", rounds, "")
    _publish(_API, found, about, registry_api_report.markdown(found, about))


def _agent(rounds: int, before: Sequence[str]) -> None:
    program = agent_sides.consul_program()
    version = agent_sides.consul_version(program) if program else ""
    found = agent.measure(rounds, program if version else None, click.echo, before)
    click.echo(table := agent.markdown(found))
    if before:
        return
    if version:
        about = results.about(_command(), "bench.agent", rounds, version)
        _publish(_AGENT, found, about, f"{table}\n\n{report.measured(about)}")
    else:
        click.echo("Nothing is recorded without Consul: tests/interop/install-consul-peers consul")


def _publish(part: str, found: results.Json, about: results.Json, text: str) -> None:
    _save(part, found, about)
    report.update_page(part, text)


def _save(part: str, found: results.Json, about: results.Json) -> results.Json:
    """Returns all results, with those of earlier runs."""
    kept = results.merge(results.load(), {part: found})
    kept["about"] = results.merge(kept.get("about", {}), {part: about})
    results.save(kept)
    click.echo(f"recorded in {results.LATEST} and {report.PAGE}")
    return kept


def _command() -> str:
    return " ".join(["python -m bench", *sys.argv[1:]])


def _record(found: dict[str, results.Json], rounds: int) -> None:
    version = f"{envoy.version()}, {haproxy.version()}"
    about = {
        name: results.about(_command(), load.generator_name(WORKLOADS[name]), rounds, version)
        for name in found
    }
    kept = _save("sidecar", found, about)
    report.update_page("sidecar", report.markdown(kept["sidecar"], kept["about"]["sidecar"]))
    report.update_page("headline", report.headline(kept["sidecar"]), report.README)


if __name__ == "__main__":
    main()
