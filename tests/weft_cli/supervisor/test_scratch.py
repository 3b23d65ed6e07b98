"""A supervisor finds room for its sidecar's files."""

from contextlib import closing

from weft_cli.supervisor import scratch


def test_folder_moves_only_when_it_has_no_room(tmp_path, monkeypatch):
    monkeypatch.delenv("RUNTIME_DIRECTORY", raising=False)
    monkeypatch.setattr(scratch, "LAST_RESORT", str(tmp_path))
    with closing(scratch.Scratch()) as folders:
        first = folders.folder_with_room()
        assert folders.folder_with_room() == first
        monkeypatch.setattr(scratch, "_has_room", lambda folder: folder.parent == tmp_path)
        second = folders.folder_with_room()
        assert second.parent == tmp_path
    assert not first.exists() and not second.exists()
