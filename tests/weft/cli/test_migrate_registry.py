"""What `weft migrate` takes from a running registry."""

import pytest

from weft.cli.api_client import ApiClient
from weft.cli.migrate_registry import Registry
from weft.kernel.errors import UsageError


def test_an_answer_that_nests_too_deep_is_refused(fake):
    fake.answers(b"[" * 900 + b"]" * 900)
    with pytest.raises(UsageError, match="more than 100 levels deep"):
        Registry(ApiClient(fake.address), "Consul").get("/v1/config/proxy-defaults")
