"""A setting for the sidecar's process has its effect, so its instance runs alone."""

import pytest

from weft_instance.shared import drop_ins


@pytest.mark.parametrize(
    ("unit", "text", "setting"),
    [
        ("web", "[Service]\nGroup=www-data\n", "Group"),
        ("", "[Unit]\nAfter=x\n[Service]\r\nRestartSec=1\r\n  MemoryMax = 1G\r\n", "MemoryMax"),
        ("web", "[Service]\nLogsDirectory=web\n", "LogsDirectory"),
        ("orders", "[Service]\nGroup=www-data\n", ""),
        ("web", "[Service]\n# User=web\nEnvironment=A=1 \\\n B=2\nLogLevelMax=info\n[Unit]\nWants=x\n", ""),
    ],
)
def test_only_settings_for_the_process_are_obstacles(tmp_path, monkeypatch, unit, text, setting):
    monkeypatch.setattr(drop_ins, "FOLDERS", (tmp_path / "absent", tmp_path))
    (folder := tmp_path / f"weft-service@{unit}.service.d").mkdir()
    (folder / "own.conf").write_text(text)
    assert drop_ins.obstacle_of("web") == (setting and f"it has {setting}= in {folder}/own.conf")
