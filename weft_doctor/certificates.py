"""Findings on the certificates of ingress gateways, and on their orders by ACME."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from weft.answers.config import AcmeEntry, SiteCertificate
from weft_cli.client.wording import format_names

from .finding import DoctorFinding, note, problem
from .remedies import Remedies

PATH = "/v1/config/acme-certificate"
HOSTS_PATH = "/v1/mesh/certificates"


def check_acme_orders(
    entries: Sequence[AcmeEntry], now: datetime, remedies: Remedies
) -> Iterator[DoctorFinding]:
    running = next((entry["Name"] for entry in entries if entry["Status"]["Ordering"]), "")
    for entry in entries:
        name = f"acme-certificate {entry['Name']}"
        status = entry["Status"]
        step = remedies.run_weft(f"config read {name}")
        ends = status.get("NotAfter")
        has_expired = ends and datetime.fromisoformat(ends) < now
        if unused := status["Conditions"][0]["Message"]:
            yield note(f"{name}: {unused}", step)
        elif status["Error"]:
            state = f"failed to renew; the old one is valid until {ends}" if ends else "is not issued"
            if status.get("ForcedRenewal"):
                state = "has a leaked key, and failed to renew"
            elif has_expired:
                state = f"expired at {ends}, and failed to renew"
            elif ends and (failing := status.get("FailingHosts")):
                state = f"is valid until {ends}, but its orders leave out {format_names(failing)}"
            yield problem(
                f"{name} {state}: {status['Error']}; the next order is at {status['NextOrder']}", step
            )
        elif status.get("ForcedRenewal"):
            yield problem(f"{name} has a leaked key, and its renewal is under way", step)
        elif has_expired:
            yield problem(f"{name} expired at {ends}, and its renewal is due", step)
        elif ends:
            yield DoctorFinding("ok", f"{name} is valid until {ends}")
        elif status["Ordering"]:
            yield note(f"{name} is being ordered", step)
        elif running:
            yield note(f"{name} waits for the order of {running}", step)
        else:
            needs = "a running gateway whose replicas are all upgraded"
            yield note(f"{name} is not issued yet; an order needs {needs}", step)


def check_hosts(rows: Sequence[SiteCertificate], remedies: Remedies) -> Iterator[DoctorFinding]:
    troubled: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        if trouble := _describe_problem(row):
            gateway = f"{row['GatewayKind']} {row['Gateway']}"
            troubled.setdefault((gateway, trouble), []).append(f"{row['Host']}:{row['Port']}")
    for (gateway, trouble), names in troubled.items():
        text = f"{format_names(names)} at {gateway}: {trouble}"
        yield problem(text, remedies.run_weft(f"config read {gateway}"))
    if rows and not troubled:
        ends = min(row["NotAfter"] for row in rows)
        yield DoctorFinding("ok", f"each gateway host has a valid certificate; the first expires at {ends}")


def _describe_problem(row: SiteCertificate) -> str:
    name = row["Certificate"]
    ends = row["NotAfter"]
    if row["Error"]:
        return f"clients get no valid certificate, because {row['Error']}"
    if row["Spare"]:
        return f"using a fallback from {name} until {ends}; the listener names no valid certificate"
    return f"{name} expires at {ends}; renew it" if row["Ending"] else ""
