"""State is saved in the background, and catches up when the disk recovers."""

import asyncio
import errno
import os
import tempfile

import pytest

from tests.support.faults.sick_disk import FAULTS, sick_disk
from tests.support.waiting import until
from weft.kernel import saver
from weft.kernel.saver import saver_of


@pytest.mark.parametrize(("fault", "problem"), [("full", "No space left"), ("hung", "slow or hangs")])
async def test_newest_content_is_saved_unaided_when_the_disk_recovers(tmp_path, fault, problem):
    files, path = saver_of(tmp_path), tmp_path / "state"
    with sick_disk(fault):
        for content in (b"old", b"new"):
            files.save(path, content)
            assert problem in await files.flush()
        assert not path.exists()
    await asyncio.sleep(saver.RETRY_S if fault == "full" else 0)
    await until(lambda: path.exists() and path.read_bytes() == b"new")


async def test_full_disk_is_reported_until_all_files_are_saved(tmp_path, monkeypatch):
    files = saver_of(tmp_path)
    with sick_disk("full") as troubles:
        files.save(tmp_path / "state", b"new")
        files.save(tmp_path / "gone", None)  # succeeds
        await files.flush()
    assert troubles.current() == (("disk", "full", str(tmp_path)),)
    monkeypatch.setattr(saver, "TROUBLES", troubles)
    monkeypatch.setattr(saver, "FLUSH_S", 60)
    assert await files.flush() == ""
    assert "full" not in [it.fault for it in troubles.current()]


async def test_file_that_always_fails_holds_up_no_other(tmp_path):
    files = saver_of(tmp_path)
    (tmp_path / "bad").mkdir()  # what no unlink takes away, not even root's
    files.save(tmp_path / "bad", None)
    files.save(tmp_path / "new" / "good", lambda: b"content")
    assert await files.flush()
    await until((tmp_path / "new" / "good").exists)


@pytest.mark.parametrize("fault", FAULTS)
async def test_abandoned_files_do_not_overwrite_those_of_a_successor(tmp_path, fault):
    files = saver_of(tmp_path)
    with sick_disk(fault):
        files.save(tmp_path / "first", b"")
        files.save(tmp_path / "second", b"")
        await files.flush()
        files.abandon()
    await files.flush()
    assert not (tmp_path / "second").exists()


@pytest.mark.parametrize("number", [errno.EROFS, errno.EACCES, errno.EIO, errno.EDQUOT, errno.ENOENT])
async def test_file_is_unsafe_after_any_failure_until_it_is_saved(tmp_path, monkeypatch, number):
    def fail(*_arguments, **_options):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(saver, "FLUSH_S", 60)
    files = saver_of(tmp_path)
    told = []
    files.on_safe = lambda: told.append((tmp_path / "rules").read_bytes())
    with monkeypatch.context() as patch:
        patch.setattr(tempfile, "mkstemp", fail)
        files.save(tmp_path / "rules", b"deny", is_old_unsafe=True)
        assert await files.flush()
        assert (files.has_unsafe_files, told) == (True, [])
    assert await files.flush() == ""
    assert (files.has_unsafe_files, told) == (False, [b"deny"])
