"""A fixed time and machine for `weft doctor`, and its findings as text."""

from datetime import UTC, datetime
from typing import Any

from weft_doctor.remedies import Remedies

NOW = datetime(2026, 6, 1, tzinfo=UTC)
HERE = Remedies(
    "vm9", "--token-file /t", True, "s1", "10.0.0.1:8501", ("weft-agent", "weft-service@shop"), True
)


def told(found: Any) -> list[list[str]]:
    return [[it.level, it.text, *map(str, it.remedy)] for it in found]
