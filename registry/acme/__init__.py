"""Orders and renews the certificates of ingress gateways by ACME (RFC 8555), with HTTP-01."""
