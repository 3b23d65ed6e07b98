"""One pair of the gRPC differential, and its verdicts. `make grpc-differential` runs all pairs."""

from collections import Counter
from pathlib import Path

import pytest

from tests.interop.grpc_differential.run import compare
from tests.interop.grpc_differential.sides import DIRECT, MESH
from tests.interop.grpc_differential.table import BETTER, SAME, UNPROVEN, WORSE, Cell, Table, Tally, verdict


@pytest.mark.peer("differential-java", "differential-go")
async def test_java_client_of_go_server_fares_no_worse_in_the_mesh(tmp_path: Path) -> None:
    """Only Java's client has every feature, and Go's server starts fastest."""
    scenes = dict.fromkeys(("metadata", "messages", "cancels", "streams", "expiry", "stop", "crash"), 0)
    table = await compare(["grpc-java"], ["grpc-go"], scenes, tmp_path)
    print(table)
    assert table.problems() == []


@pytest.mark.parametrize(
    ("direct", "mesh", "expected"),
    [
        ((0, 5), (0, 9), SAME),
        ((0, 5), (1, 1000), WORSE),
        ((2, 10), (1, 4), WORSE),
        ((1, 4), (2, 10), BETTER),
        ((5, 5), (5, 5), UNPROVEN),
        ((0, 0), (0, 5), UNPROVEN),
        ((0, 5), (0, 0), UNPROVEN),
    ],
)
def test_verdict_compares_shares_of_failures_and_needs_evidence(direct, mesh, expected) -> None:
    assert verdict(*(Tally(calls, Counter(lost=failed)) for failed, calls in (direct, mesh))) == expected


def test_worse_cell_is_a_problem_with_its_reason() -> None:
    table, cell = Table(), Cell("grpc-go", "grpcio", "retries", "crash")
    table.tally(cell, DIRECT).count(True, "")
    table.tally(cell, MESH).count(False, "INTERNAL")
    assert table.problems() == [
        "WORSE: grpcio -> grpc-go, retries, crash: direct 0 of 1 failed; mesh 1 of 1 failed (1 INTERNAL)"
    ]
