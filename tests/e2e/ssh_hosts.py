"""Booted hosts without Weft, as a provider hands them over: with sshd and cloud-init."""

import contextlib
import os
import subprocess

from tests.proving import image
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, link_tree, with_packages
from tests.support.machines.hosts import lan

PACKAGES = ["cloud-init", "curl", "openssh-server"]
# cloud-init runs only when a test calls it, and then reads only local files.
CLOUD = """
datasource_list: [NoCloud]
network: {config: disabled}
cloud_init_modules: [write_files]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts_user]
"""


class SshHosts(dict):
    """The hosts by name. The control machine has our files, and the address 10.0.0.254."""

    def __init__(self, network, folder, releases):
        self._network, self._key = network, folder / "key"
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key], check=True)
        network.run(
            "sh", "-ec", "ip address add 10.0.0.254/24 dev lan; ip link set lan address 02:00:00:00:00:fe"
        )
        for release in set(releases.values()):
            link_tree(with_packages(base_tree(release), PACKAGES), tree := folder / f"debian-{release}")
            (tree / "etc/cloud/cloud.cfg.d/99_local.cfg").write_text(CLOUD)
            (tree / "etc/cloud/cloud-init.disabled").touch()
            for unit in image.IDLE_UNITS:
                (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
        for name, release in releases.items():
            self[name] = network.host(name, folder / f"debian-{release}")
            self._admit(self[name])

    def rebuild(self, name):
        self[name].empty_disk()
        self[name].power_on()
        self._admit(self[name])

    def control(self, typed):
        ssh = "-o UserKnownHostsFile=/dev/null -o ControlMaster=auto -o ControlPersist=3"
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._key.parent),
            "LANG": "C.UTF-8",
            "ANSIBLE_HOST_KEY_CHECKING": "false",
            "ANSIBLE_PIPELINING": "true",
            "ANSIBLE_PRIVATE_KEY_FILE": str(self._key),
            "ANSIBLE_SSH_ARGS": ssh,
        }
        command = self._network.inside("bash", "-c", typed)
        done = subprocess.run(command, env=environment, input="", capture_output=True, text=True, timeout=800)
        assert done.returncode == 0, done.stdout[-5000:] + done.stderr
        return done.stdout

    def _admit(self, host):
        host.write("/root/.ssh/authorized_keys", self._key.with_suffix(".pub").read_text())
        host.write("/etc/ssh/sshd_config.d/test.conf", "UsePAM no\n")
        host.run("systemctl enable --now ssh")


@contextlib.contextmanager
def ssh_hosts(releases):
    """`releases` maps each host's name to its release of Debian."""
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        yield SshHosts(network, folder, releases)
