"""The audit log's settings. Sans-IO."""

from dataclasses import dataclass
from pathlib import Path

FILE_BYTES_DEFAULT = 64 * 1024 * 1024
"""The size at which the audit file is rotated: about 150,000 lines."""

FILES_DEFAULT = 16
"""How many audit files are kept. Their 1 GiB covers days of a busy cluster without filling the disk."""


@dataclass(frozen=True, slots=True)
class AuditSettings:
    """Where the audit log is written, when it rotates, and what happens if it cannot be written.

    `path` is the current file, and rotated files are in the same directory. If `refuses` is set, the server
    refuses writes while it cannot audit them.
    """

    path: Path
    file_bytes: int = FILE_BYTES_DEFAULT
    files: int = FILES_DEFAULT  # how many files to keep, including the current file
    refuses: bool = True
