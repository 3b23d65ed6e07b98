"""Reasons in a sidecar's `/ready` on which its supervisor acts."""

APP_FROZEN = "the application does not respond"
CERTIFICATE_EXPIRED = "certificate expired"
