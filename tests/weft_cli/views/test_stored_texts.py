import pytest

from registry.acl.rules import InvalidRules, parse_rules
from registry.canary.decide import DOUBT
from registry.catalog.proxy_config import read_transparent
from registry.errors import InvalidCommand
from weft_cli.views.changes import format_verdict
from weft_cli.views.stored_texts import reword


def test_stored_acl_rule_error_is_displayed_with_current_wording() -> None:
    with pytest.raises(InvalidRules, match="is no resource") as stored:
        parse_rules('servce "web" { policy = "read" }')
    assert "'servce' is not a valid resource; use one of" in reword(str(stored.value))


def test_stored_rollback_reason_is_reworded_with_numbers_preserved() -> None:
    watch = {"Outcome": "undone", "Reason": f"{DOUBT}9 of 10 calls failed"}
    assert format_verdict(7, watch).endswith(
        "only callers or only instances report it: 9 of 10 calls failed."
    )


def test_refusal_of_dialed_directly_names_the_entry_that_takes_it() -> None:
    with pytest.raises(InvalidCommand, match="is not supported; list the addresses") as stored:
        read_transparent(b'{"TransparentProxy": {"DialedDirectly": true}}')
    assert reword(str(stored.value)) == (
        "Proxy.TransparentProxy.DialedDirectly: is not supported in a registration; "
        "set it in service-defaults, or list the addresses in the caller's Addresses"
    )


def test_reword_leaves_similar_but_unrelated_text_unchanged() -> None:
    text = "there is none of that: the policy is not in force, and there is no certificate yet"
    assert reword(text) == text
