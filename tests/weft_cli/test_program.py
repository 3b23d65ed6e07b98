"""The command line as a whole: what it costs, and how it says no."""

import importlib
import subprocess
import sys

import click
import pytest

from sidecar.compiled import describe_mode
from weft import __version__
from weft.kernel.errors import ConfigError, PortTaken, Unavailable
from weft_cli import program

HEAVY = {"aiohttp", "asyncio", "cryptography", "grpc", "google.protobuf", "rich", "structlog", "uvloop"}


def run(*arguments: str) -> int:
    return program.run(arguments)


def one_line(capsys: pytest.CaptureFixture[str]) -> str:
    out, err = capsys.readouterr()
    assert out == ""
    err = err.removeprefix("\n")  # click ends the line on which ^C stands
    assert err.startswith("weft: ")
    assert err.count("\n") == 1
    return err


def test_help_lists_every_command_and_loads_no_heavy_library() -> None:
    code = (
        "import sys; from weft_cli import program; program.run(['--help']); "
        f"print(sorted({HEAVY} & set(sys.modules)), 'loaded')"
    )
    shown = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert "[] loaded" in shown
    for name, line in program.COMMANDS.items():
        assert name in shown
        assert line.split(".")[0][:40] in shown


@pytest.mark.system
def test_closed_standard_streams_lead_to_the_null_device(tmp_path):
    script = (
        "import atexit, os, sys; from weft import cli; sys.argv[1:] = ['--version']\n"
        "atexit.register(os.system, 'readlink /proc/$PPID/fd/[012] > targets')\n"
        "cli.main()"
    )
    closing = ["sh", "-c", 'exec "$0" -c "$1" <&- >&- 2>&-', sys.executable, script]
    assert subprocess.run(closing, cwd=tmp_path).returncode == 0
    assert (tmp_path / "targets").read_text().split() == ["/dev/null"] * 3


def test_supervisors_and_sidecars_do_not_load_the_types_of_answers() -> None:
    commands = ", ".join(map(program.module_of, ("run", "sidecar", "gateway")))
    code = f"import sys, sidecar.app, weft_instance.supervisor.instance, {commands}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert not [it for it in loaded if it.startswith("weft.answers.")]


@pytest.mark.parametrize(
    ("module", "is_loaded"), [(program.module_of("catalog"), False), ("weft.kernel.saver", True)]
)
def test_daemons_load_tempfile_at_their_start_but_commands_do_not(module: str, is_loaded: bool) -> None:
    code = f"import sys, {module}; print('tempfile' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == str(is_loaded)


@pytest.mark.parametrize("name", program.COMMANDS)
def test_every_listed_command_exists_and_has_help(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    command = importlib.import_module(program.module_of(name)).command
    assert isinstance(command, click.Command)
    assert run(name, "--help") == 0
    assert capsys.readouterr().out.startswith(f"Usage: weft {name}")


@pytest.mark.parametrize("name", program.COMMANDS)
def test_unknown_flag_gives_one_line_error_and_exits_2(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(name, "--no-such-flag") == 2
    line = one_line(capsys)
    assert "--no-such-flag" in line
    assert f"weft {name} --help" in line


def test_unknown_command_gives_one_line_error_and_exits_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("frobnicate") == 2
    assert "frobnicate" in one_line(capsys)


def test_missing_command_shows_help_and_exits_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert run() == 2
    assert "intention" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words, usage",
    [("", "weft ["), ("kv put key value", "weft kv put ["), ("run web -- true", "weft run [")],
)
def test_help_subcommand_prints_usage_without_running_command(words, usage, capsys):
    assert run("help", *words.split()) == 0
    assert capsys.readouterr().out.startswith(f"Usage: {usage}")


@pytest.mark.parametrize("word", ["--version", "version"])
def test_the_version_is_shown(word, capsys):
    assert run(word) == 0
    assert capsys.readouterr() == (f"weft {__version__}\n", f"the sidecar's hot path is {describe_mode()}\n")


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> dict[str, BaseException]:
    """A command `fail` that raises what the test puts in here."""
    raised: dict[str, BaseException] = {}

    @click.command("fail")
    def command() -> None:
        raise raised["error"]

    monkeypatch.setattr(program.LazyGroup, "get_command", lambda *_: command)
    return raised


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (ConfigError("flag --ttl: 'x' is no duration;\nuse 72h"), 2),
        (PortTaken("port 8500 is taken"), 1),
        (Unavailable("no registry at 127.0.0.1:8500"), 1),
        (KeyboardInterrupt(), 130),
    ],
    ids=lambda value: type(value).__name__,
)
def test_expected_error_prints_one_line_and_sets_exit_code(
    error: BaseException, code: int, failing: dict[str, BaseException], capsys: pytest.CaptureFixture[str]
) -> None:
    failing["error"] = error
    assert run("fail") == code
    one_line(capsys)


@pytest.mark.parametrize("error", ["InvariantBroken", "ValueError"])
def test_bug_prints_its_traceback_and_exits_with_70(error: str) -> None:
    script = f"""
from weft.kernel.errors import InvariantBroken
from weft_cli import entry, program
def fail(*_, **__): raise {error}("cannot happen")
program.root.main = fail
entry.main()
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert done.stderr.startswith("Traceback") and done.stderr.endswith(f"{error}: cannot happen\n")
    assert done.returncode == 70
