"""How often sidecars report. All servers derive it from the catalog, so they agree without a message."""

from ..catalog.state import State
from ..catalog.tables.services import SERVICES_BY_CONNECT

PERIODS_S = (1, 2, 5, 10)  # each period divides both the history's step and the default window
REPORTS_PER_S = 100  # the budget for all sidecars; receiving a message costs more than counting its calls


def period_s(state: State) -> int:
    """Returns the report period for sidecars that no canary or experiment depends on."""
    sidecars = len(state[SERVICES_BY_CONNECT])
    return next((it for it in PERIODS_S if sidecars <= it * REPORTS_PER_S), PERIODS_S[-1])
