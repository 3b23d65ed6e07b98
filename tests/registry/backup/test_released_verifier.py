"""The nightly `weft backup` of the last release verifies each snapshot, also that of a newer server."""

import asyncio
import subprocess
import sys

import pytest

from registry.backup.snapshot_saver import create_archive
from registry.catalog.tables.seen_calls import SEEN_METHODS, record_calls
from tests.support.catalog import stamp
from tests.support.registry import running_registry
from tests.support.released import FOURTH_RELEASE, released_source
from weft.pb.catalog.v1.change_pb2 import NoteCalls

COUNT_CALLS = """
import io, sys
from registry.backup.verification import load
from registry.catalog.tables.seen_calls import SEEN_CALLS
print(len(load(io.BytesIO(sys.stdin.buffer.read())).state[SEEN_CALLS]))
"""


@pytest.mark.system
async def test_trap_66_release_verifies_a_backup_after_methods_were_seen(tmp_path):
    pair = NoteCalls.Pair(source="job", destination="orders", methods=["a.B/C"], has_unnamed=True)
    async with running_registry() as client:
        await client.registry.log.propose(record_calls(stamp(), [pair], by_method=True))
        assert len(client.registry.log.view()[SEEN_METHODS]) == 1
        with (await create_archive(client.registry.log, 0))[1] as file:
            archive = file.read()
    command, source = [sys.executable, "-c", COUNT_CALLS], released_source(tmp_path, FOURTH_RELEASE)
    done = await asyncio.to_thread(subprocess.run, command, input=archive, cwd=source, capture_output=True)
    assert done.stdout == b"1\n", done.stderr.decode()
