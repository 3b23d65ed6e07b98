"""docs/operating/upgrading.md, in a mesh that was set up with the last release."""

from tests.proving.scene import EVERY_SCENE, WHEELS, Scene

scene = Scene("upgrade", on_request=True)
INSTALL = f"/opt/weft/bin/pip install --quiet --no-index --no-deps --force-reinstall {WHEELS}/*.whl"
INSTALL_S = 300.0  # pip compiles every module, which is slow on a busy machine


def upgrade_servers(mesh):
    mesh.weft("snapshot save before.snap")
    leader = mesh.leader()
    for server in sorted(mesh.servers, key=lambda it: it is leader):
        server.run(INSTALL, timeout_s=INSTALL_S)
        server.run(f"cp {WHEELS}/weft-server.service /etc/systemd/system/ && systemctl daemon-reload")
        mesh.restart_server(server)


@scene.step(EVERY_SCENE, kept=True, until_whole=True)
def upgrade(mesh):
    """Each service has one instance, so its restart costs calls."""
    upgrade_servers(mesh)
    for vm in mesh.vms:
        vm.run(INSTALL, timeout_s=INSTALL_S)
        vm.run("systemctl restart weft-agent")
    mesh.restart_services()
