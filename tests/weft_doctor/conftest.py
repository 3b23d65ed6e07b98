"""Points commands at a fake registry."""

from tests.weft_cli.conftest import fake  # noqa: F401
