"""Limits of the ACL tables."""

NAME_CHARS_MAX = 128
"""Consul's limit for the names of policies, roles and auth methods."""

DESCRIPTION_CHARS_MAX = 512

LINKS_MAX = 256
"""The most policies, roles or identities of one token. Resolving the token visits each of them."""

ROWS_MAX = 100_000
"""Rows per table, except tokens. More would indicate a buggy client, and every list returns all rows."""

TOKENS_MAX = 1_000_000
"""A token takes about 1 KiB."""

TOKEN_TTL_MS_MIN = 60 * 1000
TOKEN_TTL_MS_MAX = 24 * 60 * 60 * 1000
"""Consul's limits for tokens that expire (`acl_token_min_expiration_ttl` and `_max_`)."""

CONFIG_BYTES_MAX = 64 * 1024
"""An auth method's configuration holds a few keys and claim mappings."""

SELECTOR_CHARS_MAX = 2048
BIND_NAME_CHARS_MAX = 512
BIND_VARS_MAX = 16
"""Binding rules are limited because each login evaluates them."""
