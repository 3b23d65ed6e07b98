"""Tells a file that is absent from one that cannot be reached."""

from pathlib import Path

from .errors import EnvironmentProblem


def exists(path: Path) -> bool:
    """Whether the file is there. Raises EnvironmentProblem if the disk or the permissions hide that.

    `Path.exists` returns False for any error. Use this wherever an absence leads to a new key or a new state.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise EnvironmentProblem(
            f"cannot reach {path} ({error.strerror}); check the disk, and which user may enter its directory"
        ) from error
    return True
