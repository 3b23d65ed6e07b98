"""What `weft migrate` takes from a running registry."""

import pytest

from weft.api_client.client import ApiClient
from weft.kernel.errors import UsageError
from weft_migrate.registries import Registry


def test_deeply_nested_json_response_is_rejected(fake):
    fake.answers(b"[" * 900 + b"]" * 900)
    with pytest.raises(UsageError, match="more than 100 levels deep"):
        Registry(ApiClient(fake.address), "Consul").get("/v1/config/proxy-defaults")
