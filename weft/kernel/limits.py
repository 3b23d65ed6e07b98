"""Limits that several packages share."""

CERTIFICATE_BYTES_MAX = 16 * 1024
"""One certificate, DER. An RSA-4096 certificate with many names is below 4 KiB."""

CHAIN_LENGTH_MAX = 4
"""Certificates in a peer's chain: leaf, an intermediate, a cross-signed root, and one to spare."""

CSR_BYTES_MAX = 16 * 1024
"""One certificate signing request, DER. It is about as large as a certificate."""

BUNDLE_ROOTS_MAX = 32
"""The most root certificates per trust domain. A rotation needs two; more than a few are a mistake."""

INSTANCE_KEY_BYTES_MAX = 512
"""Fits `<datacenter>/<node>/<service id>` with up to 128 bytes per part."""

TAGS_MAX = 16_384
"""The most tags per instance. DNS queries and filters scan all of an instance's tags."""

PRIVATE_FILE_BYTES_MAX = 1024 * 1024
"""The largest key, credential or cached bundle file. A larger file must have been given by mistake."""

CONFIG_MESSAGE_BYTES_MAX = 128 * 1024 * 1024
"""The largest message from registry to sidecar. It fits all allowed routes and over a million revocations."""

CLOCK_SKEW_S = 60
"""The tolerated difference between the clocks of a cluster. The CA backdates certificates by this much."""

SIDECAR_PORTS = range(21000, 21256)
"""Where sidecars of one machine listen for callers: Consul's sidecar_min_port to sidecar_max_port."""
