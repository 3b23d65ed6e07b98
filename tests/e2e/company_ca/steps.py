"""What the operator does in docs/guides/company-ca.md."""

import contextlib
import io
from uuid import uuid4

from tests.support.real_processes.servers import LoopbackServers
from weft_cli.program import run


def weft(at, *words, exits=0):
    """What a command prints. `at` is a server or an agent."""
    api = "--http-addr", at.told["http"], "--token-file", at.folder / "token"
    with contextlib.redirect_stdout(io.StringIO()) as said:
        assert run([*map(str, (*words, *api))]) == exits, said.getvalue()
    return said.getvalue()


def install(at, company, sign):
    """Has `sign` answer a new request, and installs the answer with the company's root."""
    signed = company.folder / "weft-ca.pem"
    signed.write_text(sign(weft(at, "ca", "csr")))
    weft(at, "ca", "install-chain", signed, company.root)


def active_root(at):
    return next(it for it in at.ok("GET", "/v1/connect/ca/roots")["Roots"] if it["Active"])


def fresh_leaf(at):
    """A leaf that is signed now, with the chain that a verifier outside the mesh needs."""
    leaf = at.ok("GET", f"/v1/agent/connect/ca/leaf/fresh-{uuid4().hex}")
    return leaf.get("ExternalCertPEM", leaf["CertPEM"])


@contextlib.contextmanager
def restored(folder, backup):
    """A new server with the shared files in `folder`, into which the backup was restored."""
    with contextlib.closing(LoopbackServers(folder)) as cluster:
        server = cluster.add("--bootstrap-expect", "1", name="new")
        server.start()
        cluster.when_ready()
        weft(server, "snapshot", "restore", backup / "backup.snap")
        yield server
