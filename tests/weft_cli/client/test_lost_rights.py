"""An update that only grants needs no confirmations."""

import pytest

from weft_cli.client.lost_rights import may_lose_rights

OLD = 'key_prefix "app/" { policy = "write" }\n'


@pytest.mark.parametrize(
    ("rules", "is_loss"),
    [
        (OLD + 'key_prefix "other/" { policy = "read" }', False),
        (OLD + 'operator = "read"', False),
        (OLD + 'key "app/secret" { policy = "read" }', True),
        (OLD + 'service "db" { policy = "deny" }', True),
        ('key_prefix "app/" { policy = "read" }', True),
        (OLD, True),
    ],
)
def test_new_rules_are_a_loss_unless_they_only_grant(rules, is_loss):
    assert may_lose_rights(None, {"Rules": OLD}, {"Rules": rules}, ["Rules"]) == is_loss


def test_a_description_is_no_loss_but_a_removed_role_is():
    old = {"Roles": [{"ID": "1"}]}
    assert not may_lose_rights(None, old, old | {"Description": "new"}, ["Description"])
    assert may_lose_rights(None, old, {"Roles": []}, ["Roles"])
