"""docs/operating/upgrading.md, in a mesh that was set up with the last release."""

from tests.proving.scene import EVERY_SCENE, PACKAGE, Scene

scene = Scene("upgrade", on_request=True)
INSTALL = f"apt-get install {PACKAGE} && rm /etc/systemd/system/weft-*.service && systemctl daemon-reload"
INSTALL_S = 300.0


def upgrade_servers(mesh):
    mesh.weft("snapshot save before.snap")
    leader = mesh.leader()
    for server in sorted(mesh.servers, key=lambda it: it is leader):
        server.run(INSTALL, timeout_s=INSTALL_S)
        mesh.restart_server(server)


@scene.step(EVERY_SCENE, kept=True, until_whole=True)
def upgrade(mesh):
    """Each service has one instance, so its restart costs calls."""
    upgrade_servers(mesh)
    for vm in mesh.vms:
        vm.run(INSTALL, timeout_s=INSTALL_S)
        vm.run("systemctl restart weft-agent")
    mesh.restart_services()
