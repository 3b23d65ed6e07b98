"""The host patterns of an ingress gateway."""

from collections.abc import Mapping


class HostTable[T]:
    """Finds a host as Envoy does: by its name, the longest `*.suffix`, the longest `prefix.*`, then `*`."""

    def __init__(self, by_pattern: Mapping[str, T]) -> None:
        self._by_pattern = by_pattern

    def find(self, host: str) -> T | None:
        table = self._by_pattern
        if host in table:
            return table[host]
        dots = [at for at, char in enumerate(host) if char == "."]
        patterns = [*(f"*{host[at:]}" for at in dots), *(f"{host[:at]}.*" for at in reversed(dots)), "*"]
        return next((table[pattern] for pattern in patterns if pattern in table), None)
