"""How often sidecars report. Each server derives the interval from the catalog, so all servers agree."""

from ..catalog.state import State
from ..catalog.tables.services import SERVICES_BY_CONNECT

# the possible report intervals; each divides `history.STEP_S` and the default window
PERIODS_S = (1, 2, 5, 10)
# The target rate for all sidecars together. A server's cost is mostly per report, not per counted call.
REPORTS_PER_S = 100


def period_s(state: State) -> int:
    """Returns the report period for sidecars that no canary or experiment depends on."""
    sidecars = len(state[SERVICES_BY_CONNECT])
    return next((it for it in PERIODS_S if sidecars <= it * REPORTS_PER_S), PERIODS_S[-1])
