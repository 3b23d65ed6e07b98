"""Configuration files and the environment take each option by its flag's name."""

import importlib
from pathlib import Path

import click
import pytest
from click.core import ParameterSource

from tests.support.cases import for_each
from weft_cli.program import COMMANDS, module_of, run


def with_files() -> dict[str, click.Command]:
    """The commands that have `--config-file`."""
    modules = {name: importlib.import_module(module_of(name)) for name in COMMANDS}
    found: dict[str, click.Command] = {name: module.command for name, module in modules.items()}
    return {name: it for name, it in found.items() if any(of.name == "config_file" for of in it.params)}


TAKERS = with_files()
FLAGS = {
    f"{name} {flag}": (name, flag.removeprefix("--").replace("-", "_"), option)
    for name, command in TAKERS.items()
    for option in command.params
    if isinstance(option, click.Option) and option.name != "config_file"
    for flag in (*option.opts, *option.secondary_opts)
}


def value_of(option: click.Option) -> str:
    """One of the option's type."""
    if option.is_flag:
        return "true"
    if isinstance(option.type, click.Choice):
        return str(option.type.choices[-1])
    if isinstance(option.type, click.IntRange):
        return str(option.type.max)
    return "1h" if option.metavar == "DURATION" else "10.1.2.3"


def source_of(command: str, option: click.Option, *arguments: str) -> ParameterSource | None:
    context = TAKERS[command].make_context(command, list(arguments), resilient_parsing=True)
    return context.get_parameter_source(str(option.name))


def test_server_agent_and_dev_accept_config_file() -> None:
    assert TAKERS.keys() >= {"server", "agent", "dev"}


@for_each(FLAGS)
def test_each_flag_has_config_file_key(flag: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command, key, option = FLAGS[flag]
    monkeypatch.delenv(f"WEFT_{key.upper()}", raising=False)
    path = tmp_path / "weft.toml"
    path.touch(0o600)
    path.write_text(f'{key} = ["{value_of(option)}"]' if option.multiple else f'{key} = "{value_of(option)}"')
    assert source_of(command, option, "--config-file", str(path)) is ParameterSource.DEFAULT_MAP


@for_each(FLAGS)
def test_each_flag_has_environment_variable(flag: str) -> None:
    command, key, option = FLAGS[flag]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(f"WEFT_{key.upper()}", value_of(option))
        assert source_of(command, option) is ParameterSource.ENVIRONMENT


@pytest.mark.parametrize(
    ("command", "line", "name"),
    [
        ("server", 'operator_key_file = "k"', "operator_key_file"),
        ("dev", 'operator_key_file = "k"', "operator_key_file"),
        ("server", "key_list_policy = true", "key_list_policy"),
        ("agent", 'servers = ["10.0.0.1"]', "servers"),
    ],
)
def test_config_keys_of_first_release_still_work(command: str, line: str, name: str, tmp_path: Path) -> None:
    (tmp_path / "weft.toml").write_text(line)
    (option,) = [it for it in TAKERS[command].params if isinstance(it, click.Option) and it.name == name]
    given = source_of(command, option, "--config-file", str(tmp_path / "weft.toml"))
    assert given is ParameterSource.DEFAULT_MAP


def test_setting_option_and_its_alias_together_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "weft.toml"
    path.write_text('operator_key_file = "a"\nca_key_file = "b"\n')
    assert run(["dev", "--config-file", str(path)]) == 2
    assert "ca_key_file is set twice, once as operator_key_file: keep one" in capsys.readouterr().err
