"""One match covers another only if it accepts all of that one's requests."""

import pytest

from registry.changes.access.matches import may_overlap
from weft.pb.mesh.v1.mesh_pb2 import HttpMatch
from weft.proxy_rules.matches import covers


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ({"methods": ["GET", "PUT"]}, {"methods": ["GET"]}),
        ({}, {"methods": ["GET"]}),
        ({"path_prefix": "/a", "case_insensitive": True}, {"path_prefix": "/a"}),
        ({"path_regex": "/[0-9]+"}, {"path_exact": "/7"}),
        ({"path_prefix": "/a"}, {"path_exact": "/a/b", "headers": [{"name": "x-beta", "present": True}]}),
    ],
)
def test_wide_match_covers_narrow_match_but_not_vice_versa(wide, narrow):
    wide, narrow = HttpMatch(**wide), HttpMatch(**narrow)
    assert (covers(wide, narrow), covers(narrow, wide)) == (True, False)
    assert may_overlap(wide, narrow)
    assert may_overlap(narrow, wide)


def test_matches_without_a_common_method_do_not_overlap():
    assert not may_overlap(HttpMatch(methods=["GET", "PUT"]), HttpMatch(methods=["POST"]))
