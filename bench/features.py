"""The price of each feature: what it adds to the CPU time of a request through two real sidecars.

The same processes run with and without the feature in turns, and config entries switch it.
"""

import base64
import json
import re
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from . import mesh, procfs, real, report
from .errors import LoadFailed
from .guard import Guard
from .measure import Side, wait_for_answer
from .mesh import CALLEE, CALLER
from .pki import Authority
from .workloads import WORKLOADS, Protocol, Workload

Json = dict[str, Any]

REQUESTS = 2000  # per sample of gRPC; one of REST has half as many, and takes about as long
_USERS = 1000
_WARM_REQUESTS_PER_USER = 4  # then 98 % of the users have been seen, as on a site that has run for a while
TRAFFIC = {"rest": "REST", "grpc": "gRPC"}
_INGRESS = "ingress"
_BY_ID = [{"Field": "header", "FieldValue": "x-request-id"}]


class Feature(NamedTuple):
    entries: Sequence[Json] = ()
    tokens: Sequence[str] = ()  # one for each user


def features(protocol: Protocol) -> dict[str, Feature]:
    edit = {"Set": {"x-side": "a"}}
    subsets = _entry("service-resolver", Subsets={"a": {}, "b": {}})
    split = _entry("service-splitter", Splits=[{"Weight": 50, "ServiceSubset": subset} for subset in "ab"])
    ring = {"Policy": "ring_hash", "HashPolicies": _BY_ID}
    ends_at = (datetime.now(UTC) + timedelta(hours=1)).isoformat(timespec="seconds")
    fault = {"Name": "rare", "Percent": 0.01, "Delay": {"Fixed": "1ms"}, "EndsAt": ends_at}
    limit = {"Name": "wide", "RequestsPerSecond": 1_000_000, "PerCaller": True}
    pattern = {"HTTP": {"PathRegex": r"/orders/\d+|/weft\.bench\..*"}}
    collector = {"OTLPEndpoint": "grpc://127.0.0.1:1"}
    return {
        "nothing (the noise)": Feature(),
        "intention on path and method": Feature([mesh.intention(CALLEE, protocol)]),
        "route by path pattern": Feature([_entry("service-router", Routes=[{"Match": pattern}])]),
        "retries": Feature([_route(NumRetries=2, RetryOn=["unavailable"])]),
        "time-outs of request and attempt": Feature(
            [_route(RequestTimeout="15s", PerTryTimeout="5s", NumRetries=1)]
        ),
        "header edits, both ways": Feature([_route(RequestHeaders=edit, ResponseHeaders=edit)]),
        "split": Feature([subsets, split]),
        "sticky split": Feature([subsets, split | {"Sticky": _BY_ID}]),
        "ring hash": Feature([_entry("service-resolver", LoadBalancer=ring)]),
        "rate limit per caller": Feature([_entry("service-rate-limits", Limits=[limit])]),
        "fault on 0.01 %": Feature([_entry("service-faults", Faults=[fault])]),
        "JWT, the same token": _jwt(protocol, 1),
        "JWT, a token per user": _jwt(protocol, _USERS),
        "trace propagation": Feature([_entry("proxy-defaults", Name="global", Tracing=collector)]),
        "access log of errors": Feature(
            [_entry("proxy-defaults", Name="global", AccessLogs={"Errors": True})]
        ),
        "mirror of every request": Feature([_route(Mirrors=[{"Service": CALLEE, "Percent": 100}])]),
    }


def ingress_features() -> dict[str, Feature]:
    pattern = [{"Path": {"Match": "regex", "Value": r"/orders/\d+"}}]
    (provider, required), tokens = _jwt("http", _USERS)
    guarded = mesh.ingress_route(Filters={"JWT": required["JWT"]})
    return {
        "at an ingress: route by path pattern": Feature([mesh.ingress_route(Matches=pattern)]),
        "at an ingress: JWT, a token per user": Feature([provider, guarded], tokens),
    }


def _entry(kind: str, **fields: object) -> Json:
    return {"Kind": kind, "Name": CALLEE, **fields}


def _route(**destination: object) -> Json:
    return _entry("service-router", Routes=[{"Destination": destination}])


def _jwt(protocol: Protocol, users: int) -> Feature:
    key = ec.generate_private_key(ec.SECP256R1())
    keys = json.dumps({"keys": [ECAlgorithm.to_jwk(key.public_key(), as_dict=True)]})
    local = {"Local": {"JWKS": base64.b64encode(keys.encode()).decode()}}
    provider = _entry("jwt-provider", Issuer="bench", Audiences=["*"], JSONWebKeySet=local)
    claims = {"iss": "bench", "exp": datetime.now(UTC) + timedelta(hours=1)}
    signer = jwt.PyJWK(ECAlgorithm.to_jwk(key, as_dict=True))
    tokens = [jwt.encode(claims | {"sub": f"user-{user}"}, signer, "ES256") for user in range(users)]
    required = mesh.intention(CALLEE, protocol) | {"JWT": {"Providers": [{"Name": CALLEE}]}}
    return Feature([provider, required], tokens)


class _Rig:
    """A pair with mTLS, one intention and its counters. Requests over TLS enter at an ingress."""

    def __init__(self, stack: ExitStack, workload: Workload, requests: int, weft: Sequence[str]) -> None:
        self._workload = workload
        self._requests = requests
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        self._backend, port = real.start_backend(stack, self._directory, workload.protocol)
        allow = _entry("service-intentions", Name="*", Sources=[{"Name": CALLER, "Action": "allow"}])
        self._base = Feature([mesh.ingress_route()] if workload.alpn else [])
        if workload.alpn:
            public = Authority(self._directory, "bench.public").issue("site")[0]
            entries = [allow, *self._base.entries]
            started = mesh.start_ingress_with(stack, self._directory, port, public, entries, weft)
        else:
            started = mesh.start_with(stack, self._directory, port, workload.protocol, [allow], weft)
        self._pair, self._http = started
        wait_for_answer(Side.of("weft", self._pair), workload)

    def price(self, feature: Feature, rounds: int, guard: Guard) -> Json:
        samples = [
            guard.round(lambda: (self._cpu_us(self._base), self._cpu_us(feature))) for _ in range(rounds)
        ]
        return {
            "caller_us": round(median(on[0] - off[0] for off, on in samples), 2),
            "callee_us": round(median(on[1] - off[1] for off, on in samples), 2),
            "share": round(median(sum(on) / sum(off) - 1 for off, on in samples), 3),
        }

    def _cpu_us(self, feature: Feature) -> list[float]:
        """Returns each sidecar's CPU time per request."""
        pids = self._pair.first.pid, self._pair.second.pid
        with mesh.configured(self._http, self._pair, feature.entries):
            self._load(feature, max(self._requests // 10, 100, len(feature.tokens) * _WARM_REQUESTS_PER_USER))
            before = [procfs.cpu_s(pid) for pid in pids]
            self._load(feature, self._requests)
            used = [procfs.cpu_s(pid) - was for pid, was in zip(pids, before, strict=True)]
        return [used_s / self._requests * 1e6 for used_s in used]

    def _load(self, feature: Feature, requests: int) -> None:
        workload = self._workload
        before = self._backend.ask()["requests"]
        if feature.tokens:
            (file := self._directory / "tokens").write_text("\n".join(feature.tokens))
            workload = replace(workload, tokens=str(file))
        real.send(workload, self._pair.port, requests)
        if (seen := self._backend.ask()["requests"] - before) < requests:
            raise LoadFailed(f"{requests} requests were answered, but the backend saw {seen}")


def measure(
    rounds: int,
    progress: Callable[[str], None],
    requests: int = REQUESTS,
    *,
    rows: str = "",
    weft: Sequence[str] = mesh.WEFT,
    guard: Guard | None = None,
) -> Json:
    """Workload -> feature -> median added cost, for the features that match `rows`. Raises BenchError."""
    found: Json = {}
    workloads = {name: WORKLOADS[name] for name in TRAFFIC} | {
        _INGRESS: replace(WORKLOADS["rest"], alpn="http/1.1")
    }
    for name, workload in workloads.items():
        offered = ingress_features() if name == _INGRESS else features(workload.protocol)
        chosen = {title: feature for title, feature in offered.items() if re.search(rows, title)}
        found[name] = prices = {}
        if not chosen:
            continue
        with ExitStack() as stack:
            rig = _Rig(stack, workload, requests if workload.protocol == "grpc" else requests // 2, weft)
            for title, feature in chosen.items():
                prices[title] = rig.price(feature, rounds, guard or Guard())
                progress(f"{name}, {title}: {prices[title]['share']:+.0%}")
    return found


def markdown(found: Json) -> str:
    rows = [(name, *(_cell(found[traffic][name]) for traffic in TRAFFIC)) for name in found["rest"]]
    at_ingress = ((name, _cell(price), "") for name, price in found[_INGRESS].items())
    return report.table(("Added CPU time (caller, callee)", *TRAFFIC.values()), [*rows, *at_ingress])


def percent(price: Json) -> str:
    return f"{round(price['share'] * 100):+} %"


def _cell(price: Json) -> str:
    return f"{percent(price)} ({round(price['caller_us']):+}, {round(price['callee_us']):+} µs)"
