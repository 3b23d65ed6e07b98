"""Sans-IO. How a server or an agent serves the web UI."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PublicAddress:
    """Where browsers reach this process through a reverse proxy. The fields are spelt as browsers send them."""

    scheme: str
    host: str  # with the port, unless that is the scheme's default
    prefix: str = ""  # the path before `/ui/`, without a final slash

    @property
    def origin(self) -> str:
        return f"{self.scheme}://{self.host}"


@dataclass(frozen=True, slots=True)
class UiSettings:
    enabled: bool = True
    addresses: tuple[PublicAddress, ...] = ()
    prometheus_url: str = ""  # of the metrics proxy; "" turns that off


DEFAULT_UI = UiSettings()
