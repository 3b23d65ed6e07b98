"""Options from TOML files: each key is a flag's name with underscores for dashes.

Flags win over the environment, the environment over the file, the file over defaults.
"""

import difflib
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_private, read_secret

if TYPE_CHECKING:
    from registry.local_services.definitions import DefinitionPaths

FILE_BYTES_MAX = 64 * 1024
OPTION = "config_file"
FOLDERS = "config_dir"
DEFINITION_SUFFIXES = (".hcl", ".json")  # must match registry.local_services.definition_shapes
_MAY_BE_READ = 0  # the mask of forbidden mode bits; a file without secrets may have any mode


def config_file_options(secrets: frozenset[str] = frozenset()) -> Callable[[FC], FC]:
    """Adds `--config-file` and `--config-dir`. A file that sets one of `secrets` must be private."""

    def load_files(
        context: click.Context, _option: click.Parameter, paths: tuple[Path, ...]
    ) -> tuple[Path, ...]:
        for path in paths:
            if path.suffix.lower() not in DEFINITION_SUFFIXES:
                settings = _read_settings(context, path, secrets)
                context.default_map = {**(context.default_map or {}), **settings}
        return tuple(path for path in paths if path.suffix.lower() in DEFINITION_SUFFIXES)

    files = click.option(
        "--config-file",
        OPTION,
        type=click.Path(path_type=Path),
        multiple=True,
        callback=load_files,
        is_eager=True,
        metavar="FILE",
        help="A TOML file that sets the other options, with underscores for dashes: data_dir = "
        '"/var/lib/weft". A .hcl or .json file instead defines this machine\'s services and checks, '
        "in Consul's format. Weft reloads definitions when they change and on SIGHUP. May be "
        "repeated.",
    )
    folders = click.option(
        "--config-dir",
        FOLDERS,
        type=click.Path(path_type=Path),
        multiple=True,
        metavar="DIR",
        help="Load service and check definitions from all .hcl and .json files in DIR. May be repeated.",
    )
    return lambda command: files(folders(command))


def definition_paths(params: Mapping[str, Any]) -> DefinitionPaths:
    from registry.local_services.definitions import DefinitionPaths

    return DefinitionPaths(params[OPTION], params[FOLDERS])


def _read_settings(context: click.Context, path: Path, secrets: frozenset[str]) -> dict[str, Any]:
    """Returns the file's values by parameter name. Raises ConfigError for bad TOML or an unknown key."""
    values = _parse(path, read_secret(path, "configuration", FILE_BYTES_MAX, _MAY_BE_READ))
    if secrets & values.keys():
        read_private(path, "configuration", FILE_BYTES_MAX)  # only to check the file's mode
    options = _options_by_key(context.command)
    defaults: dict[str, Any] = {}
    for key, value in values.items():
        if key not in options:
            from registry.local_services.consul_keys import replacement_for

            if replacement := replacement_for(key):
                raise ConfigError(f"{path}: {key} is a Consul setting; set {replacement}")
            close = difflib.get_close_matches(key, options, 1)
            if not close:
                raise ConfigError(f"{path}: there is no setting {key!r}")
            error = ConfigError(f"{path}: there is no setting {key!r}; is it {close[0]}?")
            raise error.with_code(Code.UNKNOWN_SETTING, path=str(path), key=key, closest=close[0])
        option = options[key]
        if isinstance(value, list) != option.multiple or isinstance(value, dict):
            raise ConfigError(f"{path}: {key} must be {'a list' if option.multiple else 'one value'}")
        name = str(option.name)
        if name in defaults:
            raise ConfigError(
                f"{path}: {key} is set twice, once as {_duplicate_key(values, options, key)}: keep one"
            )
        if not context.resilient_parsing:
            _check_type(context, option, value, f"{path}: {key} ({option.opts[0]})")
        defaults[name] = value
    return defaults


def _check_type(context: click.Context, option: click.Option, value: object, label: str) -> None:
    """Raises a ConfigError that names the file if `value` is invalid. Click's error names only the flag."""
    try:
        option.type_cast_value(context, value)
    except click.BadParameter as error:
        raise ConfigError(f"{label}: {error.message}") from None
    except ValueError:  # the file system cannot encode the path
        raise ConfigError(
            f"{label}: is not a valid path here; remove NUL bytes, or set LC_ALL=C.UTF-8"
        ) from None
    except TypeError, AttributeError:
        raise ConfigError(f"{label}: has the wrong type; expected {option.type.name}") from None


def _options_by_key(command: click.Command) -> dict[str, click.Option]:
    """Maps TOML keys to options. Python parameter names are keys too, because stored files may use them."""
    options = [param for param in command.params if isinstance(param, click.Option) and param.name != OPTION]
    flags = {flag.lstrip("-").replace("-", "_"): option for option in options for flag in option.opts}
    return {**{str(option.name): option for option in options}, **flags}


def _duplicate_key(values: Mapping[str, Any], options: Mapping[str, click.Option], key: str) -> str:
    return next(
        other_key for other_key in values if other_key != key and options.get(other_key) is options[key]
    )


def _parse(path: Path, text: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path}: not TOML ({error})") from None
