"""The previous release verifies today's backups, and its own wrapped ones open today."""

import json
import lzma
import subprocess
import sys

import msgspec
import pytest

from registry.backup.wrapping import unwrap
from registry.catalog import snapshot
from tests.support.real_processes.released import PREVIOUS_RELEASE, released_source
from tests.support.sources import PROJECT

SAMPLES = PROJECT / "tests/samples"
VERIFY = """
import sys, msgspec
from registry.backup.verification import subset_of
from registry.catalog import snapshot
for head, *records in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    subsets = [subset_of(record) for record in records]
    snapshot.decode([head, *(record for subset in subsets for record in subset.records)])
"""
# Prints each column with the fields of the values that are nested in it.
DESCRIBE = """
import json, typing
from registry.catalog import schema, snapshot
from registry.catalog.columns import Layout

def nested(hint):
    is_row = getattr(hint, "__module__", "").startswith(("registry", "ca."))
    fields = typing.get_type_hints(hint) if is_row else {}
    inner = [found for each in (*typing.get_args(hint), *fields.values()) for found in nested(each)]
    return [*fields, *inner]

layouts = [table.layout for table in schema.TABLES]
layouts += [value for value in vars(snapshot).values() if type(value) is Layout]
columns = {layout.table: {name: nested(hint) for name, hint in layout._hints.items()} for layout in layouts}
print(json.dumps(columns))
"""


def read_sample(path):
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()))


def snapshots_of_every_level():
    return [
        archived
        for path in sorted(SAMPLES.glob("catalog*"))
        for archived in read_sample(path)["snapshots"].values()
    ]


def python(script, folder, data=b""):
    done = subprocess.run([sys.executable, "-c", script], input=data, cwd=folder, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def test_stored_sample_unwraps():
    sample = read_sample(SAMPLES / "wrapped-1.msgpack.xz")
    assert sample["wrapped"] != sample["records"] == unwrap(sample["wrapped"])


@pytest.mark.invariant("versions")
@pytest.mark.system
def test_previous_release_verifies_the_backup_of_each_sample(tmp_path):
    backups = [list(snapshot.encode(snapshot.decode(stored))) for stored in snapshots_of_every_level()]
    python(VERIFY, released_source(tmp_path, PREVIOUS_RELEASE), msgspec.msgpack.encode(backups))


@pytest.mark.system
def test_columns_of_the_previous_release_nest_nothing_new(tmp_path):
    released = json.loads(python(DESCRIBE, released_source(tmp_path, PREVIOUS_RELEASE)))
    today = json.loads(python(DESCRIBE, PROJECT))
    added = {
        f"{table}.{column}: {name}"
        for table in released.keys() & today.keys()
        for column, names in released[table].items()
        for name in {*today[table][column]} - {*names}
    }
    assert not added, "store a new field in a column of its own"
