"""A small mesh to break, and an operator who knows only what `weft doctor` prints."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from tests.proving.booted_mesh import DATACENTER, KEYS, BootedMesh, each
from tests.support.identity.team_token import team_token
from tests.support.machines.hosts import BootedHost, Lan
from weft_doctor.remedies import NEW_MACHINE

DAY_S = 86400
_STEP = re.compile(r" +on (.+?): (.+)")
_COPY = re.compile(r"scp (\S+):(\S+) /root/")


@dataclass
class Said:
    """One finding, as doctor has printed it on `host`."""

    host: BootedHost
    level: str
    text: str
    steps: list[tuple[str, str]] = field(default_factory=list)


class Ward(BootedMesh):
    """Three servers. `shop` on `front` calls `orders` on `back`. Certificates last as long as by default."""

    ON_DEBIAN_13 = ("s2", "back")

    def __init__(self, lan: Lan, tree: Path) -> None:
        super().__init__(lan, tree)
        self._lan, self._tree = lan, tree
        self._servers_made = len(self.servers)
        self.offset_s = 0  # of every right clock
        self.newest: BootedHost | None = None

    def open(self) -> None:
        self.found(self.servers[0])
        keys = {it.name: it.read_text() for it in self.servers[0].path(KEYS).iterdir()}
        as_operator = f"WEFT_HTTP_TOKEN_FILE={KEYS}/management.token weft"
        keys["team.token"] = team_token(lambda typed: self.servers[0].run(f"{as_operator} {typed}"))
        for host in self.hosts:
            for name in ("management.token", "team.token", "agents.join"):
                host.write(name, keys[name])
        each(lambda it: self.set_up_server(it, keys["servers.join"]), self.servers[1:])
        join = f"weft join {self.servers[0].address} --token-file agents.join"
        each(lambda it: it.run(join), self.vms)
        self.weft("intention create shop orders")
        self.back.write("/root/pages/index.html", "an order\n", 0o644)
        self.start(self.back, "orders", "python3 -m http.server --directory pages --bind 127.0.0.1 9001")
        self.back.run("weft enable orders --port 9001 --token-file team.token")
        self.front.run("weft enable shop --upstream orders=9002 --token-file team.token")
        self.is_whole()

    def found(self, host: BootedHost, join_file: str = "") -> None:
        self.set_up_server(host, join_file, "init = true\n")
        self.until(lambda: host.path(f"{KEYS}/agents.join").exists(), "the server writes its keys")

    def set_up_server(self, host: BootedHost, join_file: str, settings: str = "") -> None:
        """Does not wait for the server, which may be meant to fail."""
        if join_file:
            host.write("/etc/weft/server/servers.join", join_file)
        host.write(
            "/etc/weft/server.toml",
            f'bind = "{host.address}"\ndatacenter = "{DATACENTER}"\n{settings}',
            0o644,
        )
        host.run("systemctl enable --now --no-block weft-server")

    def new_machine(self) -> BootedHost:
        """For a server. It has Weft and the operator's token."""
        self._servers_made += 1
        self.newest = self._lan.host(f"s{self._servers_made}", self._tree)
        self.servers.append(self.newest)
        self.hosts.append(self.newest)
        self._equip(self.newest)
        return self.newest

    def lose(self, server: BootedHost) -> None:
        server.power_off()
        self.servers.remove(server)

    def rebuild(self, server: BootedHost) -> None:
        server.empty_disk()
        server.power_on()
        self._equip(server)

    def _equip(self, host: BootedHost) -> None:
        host.set_clock(self.offset_s)
        host.write("management.token", self.front.run("cat management.token"))

    def pass_days(self, days: int) -> None:
        self.offset_s += days * DAY_S
        for host in (*self.servers, *self.vms):
            host.set_clock(self.offset_s)

    def doctor(self, host: BootedHost, *, has_token: bool = True) -> list[Said]:
        token = "WEFT_HTTP_TOKEN_FILE=management.token " if has_token else ""
        *lines, code = host.run(f"{token}weft doctor 2> /run/complaint; echo $?").splitlines()
        found: list[Said] = []
        for line in lines:
            if step := _STEP.fullmatch(line):
                found[-1].steps.append((step[1], step[2]))
            else:
                found.append(Said(host, *line.split(maxsplit=1)))
        assert found, host.run("cat /run/complaint")
        codes = (
            (1,) if any(finding.level == "problem" for finding in found) else (0, 7) if has_token else (7,)
        )
        assert int(code) in codes, host.run("cat /run/complaint")
        return found

    def names(self, host: BootedHost, cause: str, *, has_token: bool = True) -> Said:
        """Waits until the cause is the only problem."""

        def alone() -> Said:
            self._said = self.doctor(host, has_token=has_token)
            problems = [it for it in self._said if it.level == "problem"]
            assert [bool(re.search(cause, it.text)) for it in problems] == [True], _shown(self._said)
            return problems[0]

        said = self.until(alone, f"doctor on {host.name} names only: {cause}", 60)
        print(f"{host.name}# weft doctor\n{_shown([said])}")
        return said

    def reports(self, host: BootedHost, words: str) -> None:
        self.until(lambda: any(words in it.text for it in self.doctor(host)), f"doctor says: {words}")

    def noted(self, words: str) -> Said:
        """Beside the problem that `names` has returned last."""
        notes = [it for it in self._said if it.level == "note" and words in it.text]
        assert len(notes) == 1, _shown(self._said)
        print(_shown(notes))
        return notes[0]

    def follow(self, said: Said, first: int = 0) -> str:
        """Types each line of the remedy. Returns what the last one prints."""
        assert said.steps, f"no remedy for: {said.text}"
        printed = ""
        for machine, command in said.steps[first:]:
            host = self._machine(machine, said.host)
            if copy := _COPY.fullmatch(command):  # the hosts run no sshd
                host.write(Path(copy[2]).name, self._machine(copy[1], host).run(f"cat {copy[2]}"))
            else:
                printed = host.run(command, check=command != "weft doctor", timeout_s=120)
        return printed

    def _machine(self, name: str, here: BootedHost) -> BootedHost:
        if name == NEW_MACHINE:
            return self.newest
        if name in (here.name, here.address):
            return here
        (found,) = (it for it in (*self.servers, *self.vms) if name in (it.name, it.address))
        return found

    def is_whole(self) -> None:
        """A call and a write pass, just our servers vote, and doctor is silent on both VMs and a server."""

        def check() -> bool:
            assert self.front.run("curl -sS --fail-with-body --max-time 5 127.0.0.1:9002") == "an order\n"
            voters = sorted(it["Node"] for it in self._peers() if it["Voter"])
            assert voters == sorted(it.name for it in self.servers), voters
            for found in each(self.doctor, [self.front, self.back, self.servers[-1]]):
                assert all(it.level != "problem" for it in found), _shown(found)
            return bool(self.weft("kv put whole yes"))

        self.until(check, "the mesh is whole", 120)


def _shown(found: list[Said]) -> str:
    return "\n".join(
        "\n".join((f"{it.level:8} {it.text}", *(f"{'':10} on {on}: {run}" for on, run in it.steps)))
        for it in found
        if it.level != "ok"
    )
