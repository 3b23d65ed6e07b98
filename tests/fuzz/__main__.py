"""`make fuzz`. The compiled parsers run from a copy that clang builds with AddressSanitizer."""

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import atheris
import click

from tests.fuzz import COMPILED, FINDINGS, PARSERS
from tests.support.sources import PROJECT

KEPT = Path(sys.prefix, "fuzz")  # corpora and logs


def sanitized(folder):
    """Builds the copy. Returns the environment of a process that runs it."""
    if not shutil.which("clang"):
        raise click.ClickException("first run: apt-get install clang libclang-rt-dev")
    click.echo("compiling with AddressSanitizer")
    shutil.copytree(PROJECT / "sidecar", folder / "sidecar", ignore=shutil.ignore_patterns("builds"))
    flags = {"CC": "clang", "CFLAGS": "-O1 -g1 -fsanitize=address,fuzzer-no-link", "WEFT_PLAIN": ""}
    subprocess.run(
        [sys.executable, "-m", "sidecar.compiled.build"], cwd=folder, env=os.environ | flags, check=True
    )
    return {
        "WEFT_PLAIN": "",
        "PYTHONPATH": f"{folder}:{PROJECT}",
        "LD_PRELOAD": str(Path(atheris.path(), "asan_with_fuzzer.so")),
        "ASAN_OPTIONS": "detect_leaks=0",  # CPython frees little at its exit
        "PYTHONMALLOC": "malloc",  # or the sanitizer could not tell small objects apart
    }


def fuzz(parser, minutes, environment):
    """Returns whether it found nothing."""
    command = [sys.executable, "-P", "-m", "tests.fuzz.run", parser, KEPT / parser]
    limit, log = f"-max_total_time={max(1, round(minutes * 60))}", KEPT / f"{parser}.log"
    with log.open("w") as output:
        failed = subprocess.call(
            [*command, limit], env=os.environ | environment, stdout=output, stderr=output
        )
    last = log.read_text(errors="replace").splitlines()[-1]
    click.echo(f"{parser}: FAILED; see {log} and {FINDINGS}" if failed else f"{parser}: {last}")
    return not failed


@click.command()
@click.option("--only", default="", help="Parsers, with commas between them.")
@click.option("--minutes", default=10.0, help="For each parser.")
def main(only, minutes):
    parsers = [click.Choice(PARSERS)(it.strip()) for it in only.split(",")] if only else PARSERS
    KEPT.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(os.cpu_count()) as pool:
        plain = {"PYTHONPATH": str(PROJECT)}
        compiled = sanitized(Path(folder)) if set(parsers) & set(COMPILED) else {}
        passed = list(pool.map(lambda it: fuzz(it, minutes, compiled if it in COMPILED else plain), parsers))
    sys.exit(not all(passed))


main()
