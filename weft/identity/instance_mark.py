"""The mark in a leaf certificate that says to which instance it was issued. Sans-IO.

It gives no rights. It only lets a caller notice that an address has passed to another instance of the same
service. It is a serialNumber in the extension subjectDirectoryAttributes (RFC 5280, 4.2.1.8), which is never
critical, and which no name constraint of an external CA covers. So other verifiers ignore it.
"""

from hashlib import sha256

from cryptography import x509
from cryptography.x509.oid import ExtensionOID

_OID = ExtensionOID.SUBJECT_DIRECTORY_ATTRIBUTES
# SEQUENCE { SEQUENCE { serialNumber, SET { PrintableString of 32 characters } } }
_DER_HEAD = bytes.fromhex("302b 3029 0603550405 3122 1320")


def instance_mark(instance_key: str) -> x509.UnrecognizedExtension:
    """The extension for this instance. It omits the datacenter, which the SPIFFE id names, and is a digest,
    because anyone who can connect sees the certificate."""
    _, _, node_and_id = instance_key.partition("/")
    digest = sha256(node_and_id.encode()).hexdigest()[:32]
    return x509.UnrecognizedExtension(_OID, _DER_HEAD + digest.encode())


def is_of_another_instance(leaf_der: bytes, instance_key: str, application_id: str) -> bool:
    """Whether a verified leaf was issued neither to the proxy `instance_key` nor to its application.

    False for a leaf without a mark: that of a whole service, or one from older servers.
    """
    try:
        mark = x509.load_der_x509_certificate(leaf_der).extensions.get_extension_for_oid(_OID).value
    except x509.ExtensionNotFound:
        return False
    application_key = "/".join((*instance_key.split("/", 2)[:2], application_id))
    return mark not in (instance_mark(instance_key), instance_mark(application_key))
