"""Sans-IO. Rewords the texts that servers store: errors of writes, and verdicts on canaries and changes.

They are part of the replicated state, so all versions must produce the same ones, and the API returns them.
"""

import re

_WORDING = {
    r"(?<=['\"]) is none of ": " must be one of ",
    r"\bis no (resource;|operation on a key|JSON number|certificate;)": r"is not a valid \1",
    r"'intention' is not known here": "'intention' is an unknown field; write `intentions`",
    r"(?<=['\"]) is not known here": " is an unknown field",
    r": is of another (node|datacenter)\b": r": belongs to another \1",
    r": is another (query|session)'s": r": is used by another \1",
    r"(of (?:agent|instance) \S+) is not in force": r"\1 was revoked or replaced",
    r": must not hold '": ": must not contain '",
    r"(DialedDirectly: is not supported); ": r"\1 in a registration; set it in service-defaults, or ",
    r"the snapshot's head does not decode": "failed to decode the snapshot's header",
    r"this is not the key in force": "this is not the current operator key",
    r"the cluster is not named yet": "the cluster is not initialised yet",
    r"the snapshot is of (\S+), this cluster of": r"the snapshot is from \1, but this cluster is in",
    r"\b(agent|node) of the name ": r"\1 named ",
    r"; mend or delete these peerings": "; repair or delete these peerings",
    r"in doubt, as one side alone says so": "in doubt, as only callers or only instances report it",
    r"\(callers tell of (\d+)": r"(callers report \1",
    r"the version was not proven good within": "the new version did not pass within",
    r"it cannot begin any more": "the canary failed to start",
    r"and such calls flowed before": "although such calls succeeded before the change",
    r"a strict watch undoes in doubt": "--strict rolls back on unconfirmed harm too",
    r"but no good calls are missing": "but successful calls did not drop",
    r"an untouched service behind it fails too": "an unchanged upstream of it is failing too",
    r"no touched edge had": "no affected pair of services had",
}


def reword(text: str) -> str:
    for stored, plain in _WORDING.items():
        text = re.sub(stored, plain, text)
    return text
