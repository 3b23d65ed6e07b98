"""`/v1/agent/condition`."""

from datetime import datetime
from pathlib import Path

from tests.support.control_plane.registry import running_registry


async def test_server_reports_cluster_log_and_disk_status(tmp_path: Path) -> None:
    async with running_registry(data_dir=tmp_path) as client:
        found, log = await client.get("/v1/agent/condition"), client.registry.log
        assert found["ClusterID"] == log.cluster_id
        assert 0 < datetime.fromisoformat(found["LogTime"]).timestamp() <= log.view().time_ms / 1000
        assert found["Disk"]["Path"] == str(tmp_path)
        assert 0 < found["Disk"]["Free"] <= found["Disk"]["Total"]
