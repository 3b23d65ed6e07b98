"""Findings on the certificates that the servers order by ACME."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from .finding import Finding, note, problem
from .remedies import Remedies

PATH = "/v1/config/acme-certificate"


def findings(entries: Iterable[Mapping[str, Any]], remedies: Remedies) -> Iterator[Finding]:
    for entry in entries:
        name, status = f"acme-certificate {entry['Name']}", entry["Status"]
        look, ends = remedies.reader(f"config read {name}"), status.get("NotAfter")
        if unused := status["Conditions"][0]["Message"]:
            yield note(f"{name}: {unused}", look)
        elif status["Error"]:
            state = f"is not renewed, and the old one serves until {ends}" if ends else "is not issued"
            yield problem(
                f"{name} {state}: {status['Error']}; the next order is at {status['NextOrder']}", look
            )
        elif ends:
            yield Finding("ok", f"{name} is valid until {ends}")
        else:
            why = (
                "is being ordered"
                if status["Attempts"]
                else "waits for a running gateway whose replicas are all upgraded"
            )
            yield note(f"{name} {why}", look)
