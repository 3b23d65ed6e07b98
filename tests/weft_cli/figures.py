"""The parts of an answer with figures that most tests leave empty."""

_COUNTS = """
GivenUp GivenUpRate Refused RefusedRate Retries FailedMirrors Ejections Open Waiting Queued HandedBack Shed
RequestBytes ResponseBytes
"""
QUIET = dict.fromkeys(_COUNTS.split(), 0) | {"Reasons": {}}
WELL = {"Origin": False, "FailingOperation": "", "FailingSince": None, "SickInstances": []}
