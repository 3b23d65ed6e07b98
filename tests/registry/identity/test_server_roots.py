"""A server follows the steps of a rotation of the servers' root, whatever its files and the log say."""

import json
import os
from dataclasses import replace

import pytest
from cryptography import x509

from ca.sealing import OperatorKey
from registry.agent.join.files import Membership
from registry.backup.restore_checks import saved_secrets
from registry.catalog.cross_table.cluster_secrets import set_secrets, set_server_roots
from registry.catalog.tables.cluster_secrets import SECRETS, RootsRow
from registry.errors import Conflict
from registry.identity.cluster_secrets import ClusterSecrets
from registry.identity.current_secrets import CurrentSecrets
from registry.identity.join_text import root_pins
from registry.identity.server_files import ServerFiles
from registry.processes.cluster_init import ManagedKeys
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from weft.kernel.clock import SystemClock, utc_now

FILE = ClusterSecrets.new("dc1", "10.0.0.1:8300", utc_now())
FILE = replace(FILE, rotating=replace(FILE.rotating, generation=1))
OLD, NEW = FILE.roots, ClusterSecrets.new("dc1", "", utc_now()).roots
BOTH = OLD.pem + NEW.pem
STEPS = [RootsRow(BOTH, False, 1), RootsRow(BOTH, True, 2), RootsRow(NEW.pem, True, 3)]
PREPARED = replace(OLD, next_key_pem=NEW.key_pem)
ROTATED = PREPARED.after(STEPS[-1])


def server(world, roots):
    return CurrentSecrets(lambda: world.state, FILE.keyring, None, replace(FILE, roots=roots))


def take(world, *rows):
    for row in rows:
        world.do(set_server_roots(stamp(), row.pem, row.generation, is_switched=row.is_switched))


def publish(world, held, rotating):
    world.do(set_secrets(stamp(), world.state[SECRETS], held.seal(rotating), 0, rotating.accessor_id, ()))


def test_old_root_signs_until_the_switch():
    keys = [PREPARED.after(row).key_pem for row in STEPS]
    assert keys == [OLD.key_pem, NEW.key_pem, NEW.key_pem]
    assert (ROTATED.pem, ROTATED.next_key_pem) == (NEW.pem, "")


def test_only_the_key_of_the_newest_root_is_taken():
    waiting = OLD.after(STEPS[0])
    assert waiting.with_next_key(OLD.key_pem).newest_key_pem == ""
    assert OLD.with_next_key(NEW.key_pem) == OLD
    assert waiting.with_next_key(NEW.key_pem).newest_key_pem == NEW.key_pem


def test_replayed_log_brings_back_no_old_root():
    world = MemoryCatalog.set_up()
    held = server(world, ROTATED)
    take(world, STEPS[0])
    assert held.server_roots() == ROTATED
    with pytest.raises(Conflict):
        take(world, STEPS[0])


@pytest.mark.invariant("secrets")
def test_old_disk_reads_no_later_secret_and_new_keys_read_older_snapshots():
    world = MemoryCatalog.set_up()
    held = server(world, PREPARED)
    publish(world, held, FILE.rotating)
    before = world.state
    assert held.is_replicated(FILE.rotating)
    take(world, *STEPS)
    assert not held.is_replicated(FILE.rotating), "the row must be sealed anew"
    later = FILE.rotating.next_generation(OperatorKey(os.urandom(32)), "the-next-management-token")
    publish(world, held, later)
    assert saved_secrets(world.state, FILE) is None
    assert saved_secrets(world.state, replace(FILE, roots=ROTATED)).key == later.key
    assert saved_secrets(before, replace(FILE, roots=ROTATED)).key == FILE.rotating.key


def test_server_without_the_new_key_revokes_nothing():
    world = MemoryCatalog.set_up()
    member, outsider = server(world, PREPARED), server(world, OLD)
    take(world, *STEPS)
    publish(world, member, FILE.rotating.next_generation(FILE.rotating.key, "the-next-management-token"))
    assert (outsider.is_left_behind(), member.is_left_behind()) == (True, False)
    assert outsider.revoked() == ()


@pytest.mark.parametrize(("roots", "version"), [(OLD, 1), (PREPARED, 1), (ROTATED, 2)])
def test_file_has_a_new_version_only_after_a_step(roots, version):
    shared = replace(FILE, roots=roots)
    assert json.loads(shared.to_json())["Version"] == version
    assert ClusterSecrets.parse(shared.to_json(), "a file") == shared


@pytest.mark.parametrize("stale", ["ca.pem", "cert.pem", "key.pem"])
def test_start_repairs_the_files_of_a_crash_within_a_step(tmp_path, stale):
    (tmp_path / "keys").mkdir()
    keys = ManagedKeys(tmp_path, FILE, ["10.0.0.1"])
    keys.write(utc_now())
    before = (tmp_path / "keys" / stale).read_bytes()
    keys.copy_to_shared_dir(tmp_path)
    keys.save_secrets(replace(FILE, roots=ROTATED))
    assert (tmp_path / "ca.pem").read_text() == NEW.pem
    (tmp_path / "keys" / stale).write_bytes(before)
    ManagedKeys(tmp_path, ClusterSecrets.read(keys.servers_file), ["10.0.0.1"]).write(utc_now())
    files = ServerFiles(keys.root, keys.certificate, keys.key, "server.dc1.weft", SystemClock())
    x509.load_pem_x509_certificate(files.current().chain_pem).verify_directly_issued_by(NEW.signer)


def test_agent_remembers_a_retired_root_but_not_that_of_another_cluster():
    def member(pem):
        return Membership("vm1", "dc1", "", "", "", 0, 0, "", "", pem, (), ())

    overlap = member(BOTH).after(member(OLD.pem))
    assert "retired_pins" not in json.loads(overlap.to_json())
    assert member(BOTH).after(member(OLD.pem).after(overlap)).retired_pins == (), "a server has lagged"
    retired = member(NEW.pem).after(overlap)
    assert member(NEW.pem).after(retired).retired_pins == (root_pins(OLD.pem)[0].hex(),)
    assert member(NEW.pem).after(member(OLD.pem)).retired_pins == ()
