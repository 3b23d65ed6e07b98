"""The comparison of two sides by kind of scene. `make sim-against` compares with the last release."""

import pytest

from tests.support.real_processes.released import PREVIOUS_RELEASE
from tests.traffic.generator import against
from tests.traffic.generator.comparison import Figures, losses
from tests.traffic.generator.scene import SceneKind

USUAL = Figures(SceneKind.ERRORS, calls=100, failed=10, latency_s=1.0, misplaced=0)
BASE = dict.fromkeys(range(20), USUAL)


@pytest.mark.parametrize("worse", [{"failed": 15}, {"latency_s": 1.2}, {"misplaced": 12}])
def test_loss_in_most_scenes_of_a_kind_is_found(worse):
    ours = BASE | dict.fromkeys(range(15), USUAL._replace(**worse))
    assert [loss.kind for loss in losses(BASE, ours)] == [SceneKind.ERRORS]
    assert not losses(ours, BASE)


def test_one_unlucky_scene_is_no_loss():
    assert not losses(BASE, BASE | {0: USUAL._replace(failed=100)})


@pytest.mark.long
def test_generator_plays_every_kind_on_the_previous_release(tmp_path):
    options = [f"--seeds={len(SceneKind)}", "--jobs=1"]
    results = against.play_tree(against.tree_of(PREVIOUS_RELEASE, tmp_path), options, tmp_path / "saved.json")
    assert {figures.kind for figures in results.values()} == set(SceneKind)
