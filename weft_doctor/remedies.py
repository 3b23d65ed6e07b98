"""The commands that `weft doctor` advises. None of them deletes data. Sans-IO."""

from dataclasses import dataclass
from shlex import quote

from weft.kernel.addresses import bracket_host, host_of
from weft_cli.units.server_paths import DATA_DIR, SERVER_STATE, SERVERS_JOIN

from .finding import Step

SERVER = "weft-server"
AGENT = "weft-agent"
MANAGEMENT_TOKEN = f"{DATA_DIR}/keys/management.token"
BACKUPS = "/var/backups/weft"
BACKUP_KEYS = "/etc/weft/backup.keys"
NEW_MACHINE = "the new machine"


@dataclass(frozen=True, slots=True)
class Remedies:
    """Builds the commands that doctor suggests when it runs on the machine `here`.

    `server` names a working server, and `address` is its HTTPS address. `flags` let a command reach the
    registry as doctor does. `is_operator` means that such a command has full rights. Without them, privileged
    commands run on `server`, with its management token file.
    """

    here: str
    flags: str = ""
    is_operator: bool = False
    server: str = ""
    address: str = ""
    units: tuple[str, ...] = ()  # this machine's systemd units
    has_units: bool = False  # systemd runs the servers
    has_own_keys: bool = True  # False if the operator issues certificates; servers then cannot join by token
    own_host: str = ""  # the address of this machine

    def unit_of(self, service: str, instance_id: str) -> str:
        names = f"weft-service@{service}@{instance_id}", f"weft-service@{service}"
        return next((name for name in names if name in self.units), "")

    def show_log(self, machine: str, *, is_server: bool = False) -> Step:
        if not (self.has_units if is_server else self.units):
            return self.run_weft("debug --duration 10s")
        return show_journal(machine, SERVER if is_server or SERVER in self.units else AGENT)

    def run_here(self, command: str) -> Step:
        return Step(self.here, command)

    def run_weft(self, words: str) -> Step:
        return Step(self.here, f"weft {words} {self.flags}".strip())

    def run_as_operator(self, words: str) -> Step:
        if self.is_operator or not (self.server and self.has_units):
            return self.run_weft(words)
        return Step(self.server, f"weft {words} --token-file {MANAGEMENT_TOKEN}")

    def deliver_secret(self, words: str, machine: str, path: str, cut: str = "") -> tuple[Step, ...]:
        """Returns steps that run `weft WORDS` and store the secret that it prints at `path` on `machine`.
        `cut` is a shell pipe that extracts the secret from the output."""
        maker = self.run_as_operator(words)
        staged = f"/root/{path.rpartition('/')[2]}"
        steps = [Step(maker.machine, f"(umask 077; {maker.command}{cut} > {quote(staged)})")]
        if maker.machine != machine:
            source = (self.own_host or self.here) if maker.machine == self.here else host_of(self.address)
            steps.append(_scp_step(machine, source, staged))
        if path != staged:
            steps.append(Step(machine, f"install -D -m 600 {quote(staged)} {quote(path)}"))
        return tuple(steps)

    def join_agent(self, node: str, flags: str = "") -> tuple[Step, ...]:
        if not self.units:
            return (self.run_as_operator(f"join-token create --node {quote(node)}"),)
        path = f"/root/{node}.join"
        token = self.deliver_secret(f"join-token create --node {quote(node)}", self.here, path)
        return *token, self.run_here(f"weft join {self.join_address} {flags}--token-file {quote(path)}")

    def issue_server_token(self, machine: str) -> tuple[Step, ...]:
        """Returns steps that put a server's join token on `machine`. Without systemd, they only print it."""
        if not (self.has_own_keys and self.server):
            return ()
        words = "join-token create --server"
        if self.has_units:
            return self.deliver_secret(words, machine, SERVERS_JOIN)
        return (self.run_as_operator(words),)

    def stop_server(self, machine: str) -> tuple[Step, ...]:
        """Returns the command that stops a server, or () without systemd, where the command is unknown."""
        return (Step(machine, f"systemctl stop {SERVER}"),) if self.has_units else ()

    def rejoin_server(self, machine: str) -> tuple[Step, ...]:
        if not self.has_units:
            return self.issue_server_token(machine)
        return (
            *self.stop_server(machine),
            Step(machine, f"mv {SERVER_STATE} {SERVER_STATE}.aside-$(date +%s)"),
            *self.issue_server_token(machine),
            Step(machine, f"systemctl start {SERVER}"),
        )

    def add_server(self) -> tuple[Step, ...]:
        """Returns the commands that add a server on a new machine, which must have Weft installed."""
        if not (self.has_units and self.has_own_keys):
            return self.issue_server_token(NEW_MACHINE)
        token = self.deliver_secret("join-token create --server", NEW_MACHINE, "/root/server.token")
        join = f"weft join --as-server {self.join_address} --token-file /root/server.token"
        return *token, Step(NEW_MACHINE, join)

    def copy_token(self, source: str, machine: str) -> tuple[Step, ...]:
        if not (self.has_units and self.has_own_keys):
            return ()
        # Overwrite the file with `cat`, so that it keeps its owner.
        overwrite = Step(machine, f"cat /root/management.token > {MANAGEMENT_TOKEN}")
        copy = _scp_step(machine, source, MANAGEMENT_TOKEN)
        return copy, overwrite, Step(machine, f"systemctl restart {SERVER}")

    def recover_cluster(self, data_dir: str) -> tuple[Step, ...]:
        """Returns the steps that turn the stopped `server` into a cluster of one."""
        recover = Step(self.server, f"weft operator raft recover --data-dir {quote(data_dir)} --yes")
        return (recover, Step(self.server, f"systemctl start {SERVER}")) if self.has_units else (recover,)

    def start_server(self, machine: str, verb: str = "start") -> Step:
        start = f"systemctl {verb} {SERVER} || weft doctor"
        return Step(machine, start) if self.has_units else run_doctor_on(machine)

    def restart_server(self, machine: str) -> Step:
        return self.start_server(machine, "restart")

    @property
    def join_address(self) -> str:
        return quote(self.address.removesuffix(":8501"))


def _scp_step(machine: str, source: str, path: str) -> Step:
    host = bracket_host(source)
    return Step(machine, f"scp {quote(f'{host}:{path}')} /root/")


def run_doctor_on(machine: str) -> Step:
    return Step(machine, "weft doctor")


def show_journal(machine: str, unit: str) -> Step:
    return Step(machine, f"journalctl --no-pager -n 50 -u {quote(unit)}")


def fix_clock(machine: str, ahead_s: int = 0) -> Step:
    """Returns a command that turns NTP on. If that fails, the command sets the clock back by `ahead_s`, its
    offset from the other machines (0 if unknown)."""
    by_hand = f" || date --set='{-ahead_s:+} seconds'" if ahead_s else ""
    return Step(machine, f"timedatectl set-ntp true{by_hand}")


def list_largest_files(machine: str, path: str) -> Step:
    """Returns a command that lists the disk's largest files. A person must decide which to delete."""
    mount = f'"$(df --output=target {quote(path)} | tail -1)"'
    return Step(machine, f"find {mount} -xdev -type f -size +1M -printf '%k KiB %p\\n' | sort -rn | head")
