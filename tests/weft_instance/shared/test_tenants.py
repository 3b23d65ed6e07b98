"""What would be the whole process's is each tenant's own."""

import asyncio
import io
import itertools
import os
from contextvars import Context

import pytest

from sidecar.config.state_dir import StateDir
from weft.host import open_files
from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.saver import saver_of
from weft.kernel.tenant import TENANT, Tenant
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble
from weft.telemetry.output import ByTenant
from weft_doctor.troubles import Report, check_parts
from weft_instance.shared import overload
from weft_instance.shared.carried_state import NAMES
from weft_instance.supervisor import mesh_discovery


@pytest.fixture
def tenants():
    everyone = {}
    for key in ("orders", "web"):
        everyone[Tenant(everyone, io.StringIO())] = key
    return everyone


def run_as(tenant, work, *args):
    context = Context()
    context.run(TENANT.set, tenant)
    return context.run(work, *args)


def test_text_goes_to_the_output_of_its_tenant(tenants):
    stream = ByTenant(common := io.StringIO())
    for tenant, key in (*tenants.items(), (None, "proxy")):
        run_as(tenant, stream.write, key)
    assert [its.getvalue() for its in (*(tenant.output for tenant in tenants), common)] == [
        "orders",
        "web",
        "proxy",
    ]


def test_trouble_is_reported_only_by_its_tenant(tenants):
    orders, web = tenants
    run_as(orders, TROUBLES.set_for, "jwks", [trouble := Trouble(Part.JWKS, Fault.FAILING, "okta")])
    try:
        assert [trouble in run_as(tenant, TROUBLES.current) for tenant in (orders, web)] == [True, False]
    finally:
        TROUBLES.set_for("jwks", ())


async def test_old_and_new_instance_of_a_hot_restart_have_their_own_savers(tenants, tmp_path):
    old, new = (run_as(tenant, saver_of, tmp_path) for tenant in tenants)
    new.save(tmp_path / "config", b"new")
    old.abandon()
    await new.flush()
    assert (tmp_path / "config").read_bytes() == b"new"


@pytest.mark.parametrize(
    ("lowest", "refused"), [(499, [False, False]), (500, [True, False]), (999, [True, True])]
)
def test_upper_half_of_the_descriptors_is_shared_equally(tenants, monkeypatch, lowest, refused):
    orders, web = tenants
    orders.connections, web.connections = 250, 249
    with monkeypatch.context() as patch:
        patch.setattr(open_files, "limit", lambda: 1000)
        patch.setattr(os, "eventfd", lambda _: lowest)
        patch.setattr(os, "close", lambda _: None)
        assert list(map(open_files.is_near_limit, tenants)) == refused


async def test_busiest_instance_reports_an_overload_until_it_ends(tenants, monkeypatch, virtual_clock):
    verdicts = asyncio.Queue()
    monkeypatch.setattr(overload, "_is_behind", verdicts.get)
    for tenant, step in zip(tenants, (1000, 9000), strict=True):
        tenant.count_work = itertools.count(10**9 // step, step).__next__
    watching = asyncio.create_task(overload.watch("main", tenants))
    seen = []
    for is_behind in (True, True, False):
        verdicts.put_nowait(is_behind)
        await asyncio.sleep(1)
        seen.append(
            [[it for it in run_as(one, TROUBLES.current) if it.part == Part.PROXY] for one in tenants]
        )
    watching.cancel()
    trouble = Trouble(Part.PROXY, Fault.BEHIND, "main/web")
    assert seen == [[[], []], [[], [trouble]], [[], []]]
    (finding,) = check_parts([Report("vm1", "sidecar", "web-80", *trouble)])
    assert [step.command for step in finding.remedy] == ["weft enable web --id web-80 --proxy none"]


def test_move_into_a_proxy_knows_every_state_file(tmp_path):
    state = StateDir(tmp_path, "")
    names = {file.name for file in (state.config, state.svid, state.servers)}
    assert {*NAMES} == {*names, SUPERVISED_FILE, mesh_discovery.FILE_NAME}
