"""Fuzzing of Weft's own parsers: `make fuzz`.

Each parser has a module here with `SEEDS` and `check(data)`, which raises where the parser errs.
An input that made it raise stays in `findings/`, and `test_findings.py` replays it.
"""

from importlib import import_module
from pathlib import Path

COMPILED = ("hpack", "frames", "http1")
PARSERS = (*COMPILED, "client_hello", "dns", "hcl", "proxy_protocol", "grpc_web", "ext_authz", "answers")
FINDINGS = Path(__file__).parent / "findings"
NEXT = b"\xfe\xfe"  # separates the turns within one input


def target(parser):
    return import_module(f"{__name__}.{parser}")
