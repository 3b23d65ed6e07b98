"""The version of a build."""

import os
import shutil
import subprocess
from itertools import pairwise

import pytest
from packaging.version import Version

from release.version import PROJECT, VERSION_FILE, build_version, stamped
from weft.protocol.releases import version_key


def git(project, *words, at="2026-01-31T13:00:00+01:00"):
    settings = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": at, "GIT_CONFIG_NOSYSTEM": "1"}
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words]
    return subprocess.check_output(command, cwd=project, env=settings, text=True)


@pytest.fixture
def project(tmp_path):
    (tmp_path / "weft").mkdir()
    (tmp_path / VERSION_FILE).write_text(stamped("1.2.0.dev0"))
    shutil.copy(PROJECT / "pyproject.toml", tmp_path)
    for words in ("init", "add .", "commit -m first"):
        git(tmp_path, *words.split())
    return tmp_path


def test_commits_in_same_second_get_different_versions(project):
    first = build_version(project)
    assert first == f"1.2.0.dev20260131120000+g{git(project, 'rev-parse', 'HEAD')[:8]}"
    git(project, "commit", "--allow-empty", "-m", "second")
    assert build_version(project) != first


def test_versions_sort_by_commit_time_with_release_last_in_pip_and_weft(project):
    versions = ["0.10.0", "1.2.0.dev0", build_version(project)]
    git(project, "commit", "--allow-empty", "-m", "second", at="2026-01-31T12:00:01Z")
    versions.append(build_version(project))
    git(project, "tag", "v1.2.0")
    versions.append(build_version(project))
    assert versions[-1] == "1.2.0"
    assert all(key(a) < key(b) for key in (Version, version_key) for a, b in pairwise(versions))


def test_a_shallow_clone_has_the_same_version(project):
    git(project, "commit", "--allow-empty", "-m", "second")
    git(project, "clone", "--depth=1", project.as_uri(), "clone")
    assert build_version(project / "clone") == build_version(project)


@pytest.mark.parametrize("has_git", [True, False])
def test_each_uncommitted_source_change_gives_different_version(project, has_git):
    git(project, "tag", "v1.2.0")
    if not has_git:
        shutil.rmtree(project / ".git")
    versions = {Version(build_version(project))}
    for text in ("a = 1", "a = 2"):
        (project / "weft/new.py").write_text(text)
        versions.add(Version(build_version(project)))
    assert len(versions) == 3


def test_a_source_distribution_keeps_its_version(project):
    version = build_version(project)
    (project / VERSION_FILE).write_text(stamped(version))
    assert build_version(project) == version
