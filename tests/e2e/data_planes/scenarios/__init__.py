"""The scenarios that every data plane runs. The tables of docs/reference/data-planes.md come from here.

A scenario configures the mesh, yields a probe, and cleans up. The probe must come to return the expected
value in each column, or the value of a stated difference.
"""

from tests.e2e.data_planes.scenarios import (
    balancing,
    intentions,
    keep_alives,
    limits,
    operations,
    protocols,
    retries,
    routing,
)
from tests.e2e.data_planes.scenarios.shared import Scenario

TOPICS = (routing, balancing, retries, intentions, limits, protocols, keep_alives, operations)
SCENARIOS = [member for topic in TOPICS for member in vars(topic).values() if isinstance(member, Scenario)]
