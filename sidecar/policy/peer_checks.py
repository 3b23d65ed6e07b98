"""Applies a local service's intention permissions to requests that may go on to a peered cluster. Sans-IO.

It runs the code of that service's own sidecars, so both come to the same decision.
"""

from collections.abc import Iterable
from contextlib import suppress

from ..config.admission import PeerCheck
from ..h2.block import Head
from ..h2.placement import WHOLE_PATH
from .admit import AdmissionResult, admit_request, normalize_request
from .authorize import Verdict
from .paths import AmbiguousPath
from .permissions import RequestAuthorizer


class PeerChecker:
    """The checks of one target. `reads` lists the parts of a request that they inspect."""

    def __init__(self, checks: Iterable[PeerCheck]) -> None:
        self._verdicts = []
        self.reads = frozenset[bytes]()
        for check in checks:
            authorizer = RequestAuthorizer(f"intention {check.name}", False, check.permissions, (), {})
            self._verdicts.append((Verdict(True, "", authorizer), check.paths))
            self.reads |= {name if name[:1] != b":" else WHOLE_PATH for name in authorizer.reads}

    def normalize(self, head: Head) -> Head:
        """Returns the request as it is judged, and so as it must be sent."""
        for verdict, paths in self._verdicts:
            with suppress(AmbiguousPath):  # `refusal` refuses it
                head = normalize_request(verdict, head, paths, strict=False)
        return head

    def refusal(self, head: Head) -> AdmissionResult | None:
        results = (admit_request(verdict, head, "", 0.0, paths, False) for verdict, paths in self._verdicts)
        return next((result for result in results if result.refused), None)


def checkers_by_target(checks: tuple[PeerCheck, ...]) -> dict[str, PeerChecker]:
    targets = {target for check in checks for target in check.targets}
    return {target: PeerChecker(check for check in checks if target in check.targets) for target in targets}
