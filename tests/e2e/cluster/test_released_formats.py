"""A snapshot file that a released version wrote opens whole."""

from contextlib import closing

import pytest

from tests.support.forking import WEFT
from tests.support.real_processes.released import EACH_RELEASE, released_weft
from tests.support.real_processes.sample_cluster_data import (
    lost,
    may_read,
    start_alone,
    store,
    stored,
)
from tests.support.real_processes.servers import prepare

pytestmark = [pytest.mark.parametrize("release", EACH_RELEASE)]


def test_snapshot_from_earlier_release_restores_into_new_cluster(tmp_path, release):
    with closing(prepare(tmp_path)) as cluster:
        old = start_alone(cluster.add("--bootstrap-expect=1"), released_weft(tmp_path, release))
        secrets, before = store(old), stored(old)
        _, _, archive = old.call("GET", "/v1/snapshot")
        old.stop()
        new = start_alone(cluster.add("--bootstrap-expect=1"), WEFT)
        new.ok("PUT", "/v1/snapshot", archive)
        del before["/v1/config/service-intentions/shop"]["ModifyIndex"]  # a restore moves every watch index
        assert lost(before, new, release) == []
        assert may_read(new, secrets["token"])
