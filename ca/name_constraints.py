"""Tests names against the name constraints of a CA (RFC 5280, 4.2.1.10). Sans-IO.

The verifier of `cryptography` cannot do this for us: it does not support constraints on URIs.
"""

import re
from ipaddress import IPv4Network, IPv6Network

from cryptography import x509
from cryptography.x509.oid import NameOID

_KINDS: dict[type, str] = {
    x509.UniformResourceIdentifier: "URI",
    x509.DNSName: "DNS",
    x509.IPAddress: "IP",
    x509.RFC822Name: "email",
    x509.DirectoryName: "dirName",
}


def names_of(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """Returns the names to which constraints apply. Raises ValueError if an extension is malformed."""
    names: list[x509.GeneralName] = [x509.DirectoryName(certificate.subject)]
    for address in certificate.subject.get_attributes_for_oid(NameOID.EMAIL_ADDRESS):
        names.append(x509.RFC822Name(str(address.value)))
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            names += extension.value
    return names


def violation(name: x509.GeneralName, constraints: x509.NameConstraints) -> str:
    """Returns a phrase that says how `constraints` forbid `name`, or "" if they allow it.

    A constraint applies only to names of its own kind.
    """
    if type(name) not in _KINDS:
        return ""
    for subtree in constraints.excluded_subtrees or ():
        if type(subtree) is type(name) and _is_within(name, subtree):
            return f"excludes {describe_name(subtree)}"
    permitted = [subtree for subtree in constraints.permitted_subtrees or () if type(subtree) is type(name)]
    if permitted and not any(_is_within(name, subtree) for subtree in permitted):
        return f"permits only {', '.join(map(describe_name, permitted))}"
    return ""


def describe_name(name: x509.GeneralName) -> str:
    """Formats a name as OpenSSL's configuration does, such as `DNS:example.com`."""
    value = name.value.rfc4514_string() if isinstance(name, x509.DirectoryName) else name.value
    return f"{_KINDS[type(name)]}:{value}"


def normal_name(name: x509.Name) -> list[frozenset[tuple[str, str]]]:
    """Normalises case and repeated spaces, as OpenSSL does to compare names."""
    return [
        frozenset(
            (attribute.oid.dotted_string, " ".join(str(attribute.value).lower().split()))
            for attribute in part
        )
        for part in name.rdns
    ]


def _is_within(name: x509.GeneralName, subtree: x509.GeneralName) -> bool:
    if isinstance(name, x509.DirectoryName):
        prefix = normal_name(subtree.value)
        return normal_name(name.value)[: len(prefix)] == prefix
    if isinstance(name, x509.IPAddress):
        return isinstance(subtree.value, IPv4Network | IPv6Network) and name.value in subtree.value
    text = name.value.lower()
    base = subtree.value.lower()
    if isinstance(name, x509.DNSName):
        return not base or text == base or text.endswith("." + base.removeprefix("."))
    if isinstance(name, x509.RFC822Name):
        host = text if "@" in base else text.rpartition("@")[2]
    else:
        host = re.split("[:/]", text.partition("://")[2])[0]
    return bool(host.endswith(base) if base.startswith(".") else host == base)
