"""The program `weft`, and `python -m weft`."""

from .kernel.import_path import leave_working_directory


def main() -> None:
    leave_working_directory()  # before the command line imports its libraries
    from . import cli

    cli.main()


if __name__ == "__main__":
    main()
