"""Harm that a watch has seen on one edge, and how sure it is that the change is the cause."""

from enum import IntEnum, auto
from typing import NamedTuple

from ..measurements.flows import Pair

BAD_CALLS_MIN = 3  # fewer bad calls are no evidence


class Confidence(IntEnum):
    UNUSUAL = auto()  # the traffic differs, as it would with a scanner or with fewer users
    UNCHECKED = auto()  # an outage would look like this, but the figures that could tell are missing
    SUSPECT = auto()  # chance may explain it
    UNPROVEN = auto()  # significant, but the change may not be the cause
    PROVEN = auto()


class Regression(NamedTuple):
    confidence: Confidence
    text: str
    pair: Pair

    def at_most(self, confidence: Confidence) -> "Regression":
        return self._replace(confidence=min(self.confidence, confidence))
