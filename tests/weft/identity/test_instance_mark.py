"""A leaf names its instance, which is a proxy or that proxy's application."""

import pytest

from tests.support.identity.pki import NOW, Domain
from weft.identity.instance_mark import is_of_another_instance
from weft.identity.svid import Verifier


@pytest.mark.parametrize("cluster", ["dc1", "dc1@west"])
@pytest.mark.parametrize(
    ("issued_to", "is_another"),
    [
        ("dc1/vm/a/b-sidecar-proxy", False),
        ("dc1/vm/a/b", False),
        ("", False),
        ("dc1/vm2/a/b", True),
        ("dc1/vm/a/c", True),
    ],
)
def test_mark_is_compared_by_node_and_id(cluster: str, issued_to: str, is_another: bool) -> None:
    domain = Domain()
    chain = domain.leaf(instance_key=issued_to).chain_der
    assert Verifier(domain.bundle).verify(chain, NOW).service == "web"
    assert is_of_another_instance(chain[0], f"{cluster}/vm/a/b-sidecar-proxy", "a/b") == is_another
