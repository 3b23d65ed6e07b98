"""Upgrade check: finds the applications that listen beyond loopback.

Their next start may close the port, or keep calls away from the instance.
"""

from collections.abc import Iterator

from weft.api_client.client import ApiClient
from weft.kernel.codes import Code
from weft.protocol.check_outputs import EXPOSED_FILTER, code_of_check

from .finding import UpgradeFinding


def check_open_ports(api: ApiClient) -> Iterator[UpgradeFinding]:
    for check in api.get("/v1/health/state/any", filter=EXPOSED_FILTER):
        code, facts = code_of_check(check)
        if code is Code.EXPOSED:
            name = f"{check['Node']}/{check['ServiceID']}"
            text = (
                f"{name} listens on {', '.join(facts['addresses'])}. Under `weft enable` that stays so. "
                "Otherwise bind it to 127.0.0.1, or add --public-port: its next start closes the port, and "
                "gets no calls where it cannot"
            )
            yield UpgradeFinding("open-port", name, text, blocks=False)
