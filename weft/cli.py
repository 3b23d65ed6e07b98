"""The public name of the program `weft`. The command line itself is in `weft_cli`."""

from .host.import_path import prefer_own_modules


def main() -> None:
    prefer_own_modules()  # before the command line imports its libraries
    from weft_cli import entry

    entry.main()
