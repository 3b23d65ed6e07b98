import pytest

from weft.protocol.releases import PREVIOUS_RELEASE, THIS_RELEASE, is_too_old, too_old, version_key


@pytest.mark.parametrize("version", ["0.4.0", "0.4.9.dev20260131120000+g1a2b3c4d", "0.1.0", "", "unknown"])
def test_version_before_the_previous_release_is_too_old(version):
    assert is_too_old(version)


@pytest.mark.parametrize("suffix", ["", ".dev0", ".dev20260131120000+g1a2b3c4d.s5e6f7a8b"])
@pytest.mark.parametrize("release", [PREVIOUS_RELEASE, THIS_RELEASE, "0.10.0", "1.0.0"])
def test_each_build_of_the_previous_or_a_later_release_is_welcome(release, suffix):
    assert not is_too_old(release + suffix)


def test_previous_release_precedes_this_one():
    assert version_key(PREVIOUS_RELEASE) < version_key(THIS_RELEASE)


def test_refusal_is_one_short_line_that_names_the_next_step():
    line = too_old("agent vm1", "0.4.0" + "x" * 10_000)
    assert line.startswith("agent vm1 runs Weft 0.4.0")
    assert line.endswith(f"upgrade it to {PREVIOUS_RELEASE} first")
    assert len(line) < 200
