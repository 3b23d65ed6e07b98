"""What each event costs the clients of each layout, with and without `weft enable --unit`.

`pytest --tier long tests/e2e/test_unit_table.py -s` prints the table of docs/design/supervisor.md.
"""

import pytest

from tests.e2e import small_shop
from tests.e2e.small_shop import CALLS_PER_S, LAYOUTS, Loss, shops
from tests.proving.booted_mesh import each
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, with_packages, with_release, with_weft
from tests.support.real_processes.released import PREVIOUS_RELEASE

pytestmark = pytest.mark.peer("systemd-nspawn")
EVENTS = (
    small_shop.crash,
    small_shop.restart,
    small_shop.reboot,
    small_shop.dead_upstream,
    small_shop.open_long_poll,
    small_shop.killed_sidecar,
)
PATIENCE_S = 2  # a sidecar holds calls for up to ten seconds, which would hide a shorter outage
NOISE = 3  # at most so many steady calls are open when a process ends
BOOT_NOISE = 3 * CALLS_PER_S  # two boots of a machine differ by seconds


def todays_tree():
    nspawn_container.require()
    return with_weft(with_packages(base_tree(13), ["curl"]))


@pytest.fixture(scope="module")
def table():
    cells = {}
    yield cells
    print("\n\nCalls that failed / were cut / were refused, without --unit → with it\n")
    print("| Event |", " | ".join(LAYOUTS), "|")
    print("|---" * (1 + len(LAYOUTS)) + "|")
    for event in (*EVENTS, small_shop.upgrade):
        row = (cells.get((layout, event), "") for layout in LAYOUTS)
        print(f"| {event.__name__.replace('_', ' ')} |", " | ".join(row), "|")


def compare(twins, event, table):
    """Both shops suffer at the same time, so that a busy machine slows both."""
    without, with_unit = each(lambda shop: shop.suffer(event, PATIENCE_S), twins)
    table[twins[0].layout, event] = cell = f"{without} → {with_unit}"
    print(cell, end=" ")
    assert with_unit.failed <= without.failed + (BOOT_NOISE if event is small_shop.reboot else NOISE)
    assert with_unit.cut <= (0 if event in (small_shop.restart, small_shop.reboot) else without.cut)
    assert with_unit.refused <= without.refused


@pytest.mark.long
@pytest.mark.parametrize("layout", LAYOUTS)
def test_upgrade_is_never_worse_with_unit(layout, table):
    nspawn_container.require()
    tree = with_release(with_packages(base_tree(), ["curl"]), PREVIOUS_RELEASE)
    with shops(tree, layout, False, True) as twins:
        compare(twins, small_shop.upgrade, table)


@pytest.fixture(scope="module", params=LAYOUTS)
def twins(request):
    with shops(todays_tree(), request.param, False, True) as made:
        yield made


@pytest.mark.long
@pytest.mark.parametrize("event", EVENTS)
def test_event_is_never_worse_with_unit(twins, event, table):
    compare(twins, event, table)


def test_two_on_one_machine_suffer_no_avoidable_loss():
    """The three cells of CI. Each judged count must be zero, which is no worse than without --unit."""
    with shops(todays_tree(), "two on one machine", True) as (shop,):
        assert shop.enabled == [1, 2]
        assert shop.suffer(small_shop.restart) == Loss(failed=0, cut=0, refused=0)
        assert shop.suffer(small_shop.killed_sidecar).refused == 0
        assert shop.suffer(small_shop.reboot).cut == 0
