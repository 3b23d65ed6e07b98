"""How a sidecar reports to its supervisor: the reasons in `/ready`, and a marker file while it is healthy."""

from pathlib import Path

APP_FROZEN = "the application does not respond"
APP_BUSY = "application_busy"  # a key of `/ready`: true while the application is under load
CERTIFICATE_EXPIRED = "certificate expired"


def healthy_marker(ready_file: Path) -> Path:
    """The file that exists while the sidecar is ready and connected to a server. It saves the supervisor from
    asking `/ready`. An older sidecar never makes it."""
    return ready_file.with_name("well")
