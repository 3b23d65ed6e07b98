"""The public name of the program `weft`. The command line itself is in `weft_cli`."""

from .kernel.import_path import leave_working_directory


def main() -> None:
    leave_working_directory()  # before the command line imports its libraries
    from weft_cli import program

    program.main()
