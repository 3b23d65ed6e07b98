"""Follows the manual's "Run Weft" on booted hosts: every block of docs/run/, in the order of its chapters.

The pages are the script. A block's first line names its machines, and a `text` block after it is what it
must print, where `…` stands for anything. It must exit with 0, unless the sentence that leads to it says
"exits with N" and ends in a colon. A check may be repeated, as the pages allow; any other block runs once.
"""

import contextlib
import re
import shlex
import shutil
import time
from dataclasses import dataclass

import pytest

from tests.e2e.package_load import no_failed_call
from tests.proving import image
from tests.proving.booted_mesh import each
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, link_tree, next_version, package, with_packages
from tests.support.machines.hosts import lan
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

PAGES = PROJECT / "docs" / "run"
# The hosts reach no mirror, so they already have what the pages install from Debian.
PACKAGES = ["cron", "curl", "jq", "openssh-server", "prometheus"]
BLOCK_S = 400
CHECK_S = 120
WITHOUT_A_FAILED_CALL = {"release.md", "upgrade.md"}
BLOCK = re.compile(r"([^\n]*)\n\n```sh\n(.*?)^```(?:\n\n```text\n(.*?)^```)?", re.M | re.S)
PLACE = re.compile(r"# (?P<check>check )?on (?P<machines>[\w -]+)(?P<in_turn>, one at a time)?")
MACHINE_ROW = re.compile(r"^\| `([\w-]+)` \| (10\.0\.0\.\d+) \|", re.M)


@dataclass(frozen=True)
class Block:
    """Commands of a page, with where they run and what must come of them."""

    typed: str
    machines: list[str]
    is_check: bool
    in_turn: bool
    exit_code: int
    shown: str | None


def chapters():
    """The file names, in the order of the table of contents."""
    return re.findall(r"^\| \[[^]]+\]\((\w+\.md)\)", (PAGES / "README.md").read_text(), re.M)


def blocks(chapter):
    text = (PAGES / chapter).read_text()
    found = []
    for match in BLOCK.finditer(text):
        lead, typed, shown = match.groups()
        place = PLACE.fullmatch(typed.splitlines()[0])
        assert place, f"{chapter}: this block does not say where it runs:\n{typed}"
        stated = re.search(r"exits with (\d)[^.]*:$", lead)
        exit_code = int(stated[1]) if stated else 0
        machines = place["machines"].split()
        found.append(Block(typed, machines, bool(place["check"]), bool(place["in_turn"]), exit_code, shown))
    fences = sum(2 if it.shown is None else 4 for it in found)
    assert fences == text.count("```"), f"{chapter} has a block that the test would skip"
    return found


def addresses():
    """By host name, from the pages' tables."""
    return dict(row for chapter in chapters() for row in MACHINE_ROW.findall((PAGES / chapter).read_text()))


def matches(shown, printed):
    """Whether the output is as the page shows it, apart from the widths of its columns."""
    pattern = ""
    for line in shown.splitlines():
        pieces = (re.escape(" ".join(piece.split())) for piece in line.split("…"))
        pattern += r"(?:.*\n)*" if line == "…" else ".*".join(pieces) + r"\n"
    lines = (" ".join(line.split()) + "\n" for line in printed.splitlines() if line.strip())
    return bool(re.fullmatch(pattern, "".join(lines)))


@contextlib.contextmanager
def planned_machines():
    """Hosts without Weft, by name. `admin` has SSH access to all, and the files of two versions."""
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        link_tree(with_packages(base_tree(13), PACKAGES), tree := folder / "tree")
        for unit in image.IDLE_UNITS:
            (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
        planned = addresses()
        network.next_number = (int(it.rpartition(".")[2]) for it in planned.values()).__next__
        hosts = {name: network.host(name, tree) for name in planned}
        admin = hosts["admin"]
        key = admin.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub")
        admin.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\nLogLevel error\n")
        for name, host in hosts.items():
            admin.run(f"echo {host.address} {name} >> /etc/hosts")
            host.write("/root/.ssh/authorized_keys", key)
            host.write("/etc/ssh/sshd_config.d/test.conf", "UsePAM no\n")
            host.run("systemctl enable --now ssh")
        shutil.copy(package(), admin.path("/root"))
        admin.run("mkdir upgrade")
        shutil.copy(next_version() / "weft.deb", admin.path("/root/upgrade/weft-standalone_next.deb"))
        yield hosts


def type_block(host, block):
    """Returns what it prints. Any command that fails ends the block, also within a pipe."""
    script = f"bash -e -o pipefail -c {shlex.quote(block.typed)} </dev/null 2>&1; printf '\\n%s' $?"
    printed, _, exit_code = host.run(script, timeout_s=BLOCK_S).rpartition("\n")
    report = f"{host.name}$ {block.typed}{printed}"
    assert int(exit_code) == block.exit_code, f"{report}exit code {exit_code}"
    assert block.shown is None or matches(block.shown, printed), f"{report}The page shows:\n{block.shown}"
    host.variables |= dict(re.findall(r"^export (\w+)=(\w+)$", block.typed, re.M))
    return report


def follow(hosts, block):
    def at(name):
        began = time.monotonic()
        if block.is_check:
            report = eventually(
                lambda: type_block(hosts[name], block), "the check passes", CHECK_S, despite=AssertionError
            )
        else:
            report = type_block(hosts[name], block)
        print(f"{report}({time.monotonic() - began:.0f} s)\n\n", end="")

    if block.in_turn:
        for name in block.machines:
            at(name)
    else:
        each(at, block.machines)


def follow_chapter(hosts, chapter):
    with contextlib.ExitStack() as stack:
        if chapter in WITHOUT_A_FAILED_CALL:
            hosts["vm3"].run("rm -f enough statuses")
            stack.enter_context(no_failed_call(hosts["vm3"], "127.0.0.1:9000"))
        for block in blocks(chapter):
            follow(hosts, block)


def assert_all_of_east_is_upgraded(admin):
    """Three servers, three agents, three sidecars and the gateway."""
    listed = admin.run("weft members 2>&1 && weft proxies 2>&1")
    assert "behind" not in listed, listed
    assert listed.count(".next") == 10, listed


@pytest.mark.long
@pytest.mark.peer("systemd-nspawn")
def test_every_block_of_the_path_does_what_its_page_says():
    with planned_machines() as hosts:
        for chapter in chapters():
            follow_chapter(hosts, chapter)
        assert_all_of_east_is_upgraded(hosts["admin"])
