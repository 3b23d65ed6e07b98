"""The environment variables that a sidecar may see.

A sidecar often inherits the environment of its application, and its libraries read the same variables as the
application's do. OpenTelemetry's exporter would send the application's API key to the mesh's collector. So
the sidecar gets only the variables below, and those that the operator has set for it.
"""

import hashlib
import os
import re
from collections.abc import Mapping

OWN_PREFIX = "WEFT_SIDECAR_ENV_"  # followed by the name under which the sidecar sees the variable

_OF_SYSTEMD = (
    *("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "MAINPID", "SYSTEMD_EXEC_PID", "INVOCATION_ID"),
    *("JOURNAL_STREAM", "CREDENTIALS_DIRECTORY", "FDSTORE", "LISTEN_(PID|FDS|FDNAMES)"),
)
_ALLOWED_PATTERNS = (
    "WEFT_.*",
    "XDG_STATE_HOME",  # where `weft login` saves its token
    # the process, the C library and Python
    *("PATH", "HOME", "USER", "LOGNAME", "TMPDIR", "TEMP", "TMP", "TZ", "TZDIR", "LANG", "LANGUAGE", "LC_.*"),
    *("TERM", "NO_COLOR", "FORCE_COLOR", "LD_.*", "MALLOC_.*", "GLIBC_TUNABLES", "PYTHON.*"),
    *_OF_SYSTEMD,
    # the forward proxy and the resolver
    *("(?i:(https|all|no)_proxy)", "RES_OPTIONS", "LOCALDOMAIN", "HOSTALIASES", "GRPC_DNS_RESOLVER"),
    # root certificates, and the machine's rules for TLS
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "GRPC_SYSTEM_SSL_ROOTS_DIR"),
    *("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "OTEL_EXPORTER_OTLP_(TRACES_)?CERTIFICATE"),
    *("OPENSSL_.*", "CRYPTOGRAPHY_OPENSSL_NO_LEGACY", "GRPC_SSL_CIPHER_SUITES"),
    "GRPC_VERBOSITY",
)
_ALLOWED = re.compile("|".join(_ALLOWED_PATTERNS))
_OF_ONE_UNIT = re.compile("|".join(("WEFT_(?!PLAIN$).*", "PATH|HOME|USER|LOGNAME|TERM", *_OF_SYSTEMD)))
# An operator may have meant these for the sidecar, so it does not drop them in silence.
_REPORTED = re.compile(
    "OTEL_EXPORTER_OTLP_(TRACES_)?(HEADERS|CLIENT_KEY|CLIENT_CERTIFICATE|COMPRESSION)"
    "|OTEL_PYTHON_EXPORTER_OTLP_(HTTP|GRPC)_(TRACES_)?CREDENTIAL_PROVIDER"
    "|GRPC_(TRACE|POLL_STRATEGY)"
)


def sidecar_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the allowed variables, and NAME for each WEFT_SIDECAR_ENV_NAME. An empty one removes NAME.

    The prefixed variables stay, so that a worker or a successor arrives at the same result.
    """
    visible = {name: value for name, value in environment.items() if _ALLOWED.fullmatch(name)}
    for name, value in environment.items():
        if name.startswith(OWN_PREFIX) and (own := name.removeprefix(OWN_PREFIX)):
            if value:
                visible[own] = value
            else:
                visible.pop(own, None)
    return visible


def restrict_own_environment() -> None:
    """Gives this process the environment of a sidecar. Call it before the sidecar's libraries load."""
    visible = sidecar_environment(os.environ)
    for name in os.environ.keys() - visible.keys():
        del os.environ[name]
    os.environ.update(visible)


def surroundings(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns a digest of each thing that holds for a whole process, and so for all instances in it."""
    visible = sidecar_environment(environment)
    common = {name: value for name, value in visible.items() if not _OF_ONE_UNIT.fullmatch(name)}
    common["its network namespace"] = os.readlink("/proc/self/ns/net")  # noqa: PTH115
    return {name: hashlib.sha256(os.fsencode(value)).hexdigest() for name, value in common.items()}


def warn_of_ignored(environment: Mapping[str, str]) -> None:
    """Logs the names of the variables that the sidecar's libraries would obey, but do not get."""
    import structlog

    ignored = [
        name
        for name, value in environment.items()
        if value and _REPORTED.fullmatch(name) and OWN_PREFIX + name not in environment
    ]
    if ignored:
        log = structlog.get_logger(__name__)
        log.warning(
            "sidecar ignores environment variables",
            variables=sorted(ignored),
            remedy=f"set {OWN_PREFIX}NAME to the sidecar's own value, or to nothing if it needs none",
        )
