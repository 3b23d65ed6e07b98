"""`python -m bench`: see the package."""

import re
import sys
from dataclasses import replace
from pathlib import Path

import click

from sidecar import compiled
from weft.kernel.errors import WeftError

from . import changes, page, parts, recording, run
from .errors import BenchError
from .guard import Guard
from .mesh import CHECKOUT
from .parts import GROUPS, PARTS, Settings
from .processes import end_on_signals
from .uneven.scenes import SCENES, SEED, USUAL, VARIANTS

_OTHERS_MAX = 15  # per cent. On an idle machine, rounds show up to half of that.
_TRIAL_S = 0.2
_PART = click.Choice([*GROUPS, *PARTS])
_SIDE = click.Choice([*run.PAIRS, "nginx", run.DIRECT])
_AGAIN = click.Choice(["all", *GROUPS, *recording.RECORDED])
_FOLDER = click.Path(file_okay=False, resolve_path=True, path_type=Path)


@click.command()
@click.option(
    "--only", multiple=True, type=_PART, help="Print this part, and record nothing; may be repeated."
)
@click.option("--before", type=_FOLDER, help="Compare with this other checkout, and record nothing.")
@click.option("--again", multiple=True, type=_AGAIN, help="Record this part, although it is recorded.")
@click.option(
    "--trial", type=_FOLDER, help="Try the parts at a tiny size, and write the pages into this folder."
)
@click.option(
    "--others-max",
    type=click.IntRange(1, 100),
    help=f"Refuse a round if other load takes more per cent of the machine. Without --only: {_OTHERS_MAX}.",
)
@click.option("--side", "sides", multiple=True, type=_SIDE, help="Only this side; may be repeated.")
@click.option("--rows", default="", help="A pattern for the rows of features, ingress, registry and wide.")
@click.option("--rounds", type=click.IntRange(1, 100))
@click.option("--seconds", type=click.FloatRange(0.05, 60), help="Of a round.")
@click.option("--variant", "variants", multiple=True, type=click.Choice(list(VARIANTS)), help="Of load.")
@click.option("--scene", "scenes", multiple=True, type=click.Choice(list(SCENES)), help="Of load.")
@click.option("--seed", default=SEED, show_default=True, help="Of load.")
def main(
    only: tuple[str, ...],
    before: Path | None,
    again: tuple[str, ...],
    trial: Path | None,
    others_max: int | None,
    sides: tuple[str, ...],
    rows: str,
    rounds: int | None,
    seconds: float | None,
    variants: tuple[str, ...],
    scenes: tuple[str, ...],
    seed: int,
) -> None:
    """Measures Weft beside Envoy, HAProxy, nginx, etcd and Consul, and writes the benchmarks page."""
    end_on_signals()
    try:
        re.compile(rows)
    except re.error as error:
        raise click.BadParameter(str(error), param_hint="--rows") from None
    if (variants or scenes or seed != SEED) and "load" not in only:
        raise click.UsageError("--variant, --scene and --seed need --only load")
    if (sides or rows or rounds or seconds) and not (only or before):
        raise click.UsageError("--side, --rows, --rounds and --seconds need --only or --before")
    if again and (only or before):
        raise click.UsageError("--only and --before record nothing, so they take no --again")
    if not (others_max or only or trial):
        others_max = _OTHERS_MAX
    settings = Settings(
        Guard(others_max / 100 if others_max else None, click.echo),
        click.echo,
        count=rounds or (1 if trial else changes.ROUNDS if before else Settings().count),
        seconds=seconds or (_TRIAL_S if trial else changes.SECONDS if before else None),
        rows=rows,
        sides=sides,
        before=before,
        variants=[VARIANTS[name] for name in variants] or (USUAL if only else USUAL[:1]),
        scenes=[scene for name, scene in SCENES.items() if not scenes or name in scenes],
        seed=seed,
        is_trial=bool(trial),
    )
    try:
        if before:
            failures = _compare(only, before, trial or CHECKOUT, settings)
        elif only:
            failures = _print(only, settings)
        else:
            failures = _record(again, trial, settings)
    except WeftError as error:
        click.echo(f"bench: {error}", err=True)
        sys.exit(error.exit_code)
    except KeyboardInterrupt:
        sys.exit(130)
    for name, reason in failures.items():
        click.echo(f"bench: {name}: {reason}", err=True)
    sys.exit(1 if failures else 0)


def _print(only: tuple[str, ...], settings: Settings) -> dict[str, str]:
    failures: dict[str, str] = {}
    click.echo(f"The hot path is {compiled.describe_mode()}.")
    for name in parts.named(only):
        if (figures := parts.attempt(name, settings, failures)) is not None:
            click.echo(f"\n{PARTS[name].show(figures)}\n")
            if shares := settings.guard.shares:
                click.echo(f"Other load took up to {max(shares):.0%} of the machine.")
    return failures


def _compare(only: tuple[str, ...], before: Path, root: Path, settings: Settings) -> dict[str, str]:
    if not (before / "sidecar" / "__init__.py").exists():
        raise click.BadParameter(f"{before} is no checkout of Weft", param_hint="--before")
    names = parts.named(only or changes.USUAL)
    if unable := [name for name in names if not PARTS[name].before]:
        raise click.UsageError(f"--before cannot compare {', '.join(unable)}")
    if not compiled.load():
        changes.compile_checkout(before)
    if only:
        return changes.compare(
            names, replace(settings, sides=settings.sides and ("weft", *settings.sides)), {}
        )
    kept = recording.kept(root, recording.about())
    recorded = {name: kept[name]["figures"] for name in parts.named(["footprint", "fleet"]) if name in kept}
    return changes.compare(names, replace(settings, rows=settings.rows or changes.USUAL_FEATURES), recorded)


def _record(again: tuple[str, ...], trial: Path | None, settings: Settings) -> dict[str, str]:
    root = trial or CHECKOUT
    about = recording.about()
    if trial == CHECKOUT:
        raise click.BadParameter("a trial needs a folder of its own", param_hint="--trial")
    if trial:
        recording.copy_pages(trial)
    elif compiled.load():
        raise BenchError(f"the hot path is {compiled.describe_mode()}: run `make setup`")
    elif about["commit"].endswith("+"):
        raise BenchError("the page names the commit that was measured: commit or stash your changes")
    failures = recording.record(root, about, settings, PARTS if "all" in again else parts.named(again))
    done = len(recording.RECORDED) - len(failures)
    left = "The same command measures what is missing." if failures else "`--again all` measures anew."
    click.echo(f"{done} of {len(recording.RECORDED)} parts are recorded for {root / page.PAGE}. {left}")
    return failures


if __name__ == "__main__":
    main()
