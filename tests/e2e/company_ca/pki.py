"""A company's PKI: a root that the `openssl` command keeps, and a Vault with an intermediate below it."""

import contextlib
import json
import os
import subprocess
import urllib.request
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ca.provider import private_pem
from tests.support.plugins.external_programs import require
from tests.support.processes import Child, free_port
from tests.support.waiting import eventually

USAGE = "keyUsage = critical, keyCertSign, cRLSign"


class Company:
    """Its files are in `folder`. The root has an RSA key, and OpenSSL's default extensions."""

    def __init__(self, folder):
        self.folder, self.root = folder, folder / "root.pem"
        folder.mkdir()
        key = "-newkey", "rsa:2048", "-nodes", "-keyout", "root.key"
        self._openssl("req", "-x509", *key, "-subj", "/O=Example/CN=Root", "-days", "3650", "-out", self.root)

    def _openssl(self, *words, given="", check=True):
        command = [require("openssl"), *map(str, words)]
        done = subprocess.run(command, input=given, cwd=self.folder, capture_output=True, text=True)
        assert not (check and done.returncode), done.stderr
        return done.stdout

    def sign(self, request, trust_domain="", path_length=0, days=365):
        """A CA certificate for the request. With `trust_domain`, it is constrained to that."""
        lines = [f"basicConstraints = critical, CA:TRUE, pathlen:{path_length}", USAGE]
        if trust_domain:
            lines.append(f"nameConstraints = critical, permitted;URI:{trust_domain}")
        (self.folder / "extensions").write_text("\n".join(lines))
        issuer = "-CA", self.root, "-CAkey", "root.key"
        return self._openssl("x509", "-req", *issuer, "-days", days, "-extfile", "extensions", given=request)

    def verifies(self, chain):
        """Whether `openssl verify` accepts the first certificate when it trusts only the company's root."""
        file = self.folder / f"chain-{uuid4().hex}.pem"  # threads ask at once
        file.write_text(chain)
        said = self._openssl("verify", "-trusted", self.root, "-untrusted", file, file, check=False)
        return said == f"{file}: OK\n"

    def sibling_leaf(self, true_leaf, copied_ca=""):
        """The chain and key of a leaf with the names of `true_leaf`, from another intermediate of the root.

        That intermediate takes the subject and key identifier of `copied_ca`, if one is given.
        """
        model = x509.load_pem_x509_certificate(true_leaf.encode())
        root = x509.load_pem_x509_certificate(self.root.read_bytes())
        root_key = serialization.load_pem_private_key((self.folder / "root.key").read_bytes(), None)
        ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
        name = x509.Name.from_rfc4514_string("CN=Payroll CA")
        key_id = x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key())
        if copied_ca:
            ours = x509.load_pem_x509_certificate(copied_ca.encode())
            name, key_id = ours.subject, ours.extensions.get_extension_for_class(type(key_id)).value
        signs = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
        ca_extensions = (x509.BasicConstraints(True, 0), True), (signs, True), (key_id, False)
        sibling = _certificate(name, ca_key, root.subject, root_key, ca_extensions)
        of_keys = x509.SubjectKeyIdentifier, x509.AuthorityKeyIdentifier
        extensions = [(it.value, it.critical) for it in model.extensions if not isinstance(it.value, of_keys)]
        extensions.append((x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id), False))
        chain = _certificate(model.subject, key, name, ca_key, extensions) + sibling + self.root.read_text()
        assert self.verifies(chain)
        return chain, private_pem(key).decode()


def _certificate(subject, key, issuer, issuer_key, extensions):
    now, hour = datetime.now(UTC), timedelta(hours=1)
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), x509.random_serial_number(), now - hour, now + hour
    )
    for value, is_critical in extensions:
        builder = builder.add_extension(value, is_critical)
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


class Vault:
    """Its PKI engine holds an intermediate of the company's root."""

    def __init__(self, address):
        self.address = address

    def write(self, path, **fields):
        url, token = f"http://{self.address}/v1/{path}", {"X-Vault-Token": "root"}
        request = urllib.request.Request(url, json.dumps(fields).encode(), token)
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.loads(answer.read() or "{}").get("data", {})

    def sign(self, request):
        """A CA certificate for the request, and that of Vault's intermediate."""
        fields = {"csr": request, "use_csr_values": True, "max_path_length": 0, "ttl": "8760h"}
        signed = self.write("pki/root/sign-intermediate", **fields)
        return f"{signed['certificate']}\n{signed['issuing_ca']}\n"


@contextlib.contextmanager
def running_vault(company):
    address = f"127.0.0.1:{free_port()}"
    command = [
        require("vault"),
        "server",
        "-dev",
        "-dev-root-token-id=root",
        f"-dev-listen-address={address}",
    ]
    environment = os.environ | {"HOME": str(company.folder)}  # it writes its token there
    with Child(command, company.folder / "vault.log", graceful=False, env=environment):
        vault, engine = Vault(address), {"type": "pki", "config": {"max_lease_ttl": "43800h"}}
        eventually(lambda: [vault.write("sys/mounts/pki", **engine)], "Vault serves", despite=OSError)
        request = vault.write("pki/intermediate/generate/internal", common_name="Issuing CA")["csr"]
        vault.write("pki/intermediate/set-signed", certificate=company.sign(request, "", 1, days=1825))
        yield vault
