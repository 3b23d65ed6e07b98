"""Limits of the ACL tables."""

NAME_CHARS_MAX = 128
"""Consul's limit for the names of policies, roles and auth methods."""

DESCRIPTION_CHARS_MAX = 512

LINKS_MAX = 256
"""The most policies, roles or identities of one token. Resolving the token visits each of them."""

ROWS_MAX = 100_000
"""The most rows in each ACL table, except tokens. More suggest a buggy client, and lists are not paged."""

TOKENS_MAX = 1_000_000
"""The most ACL tokens in a cluster. Each takes about 1 KiB."""

TOKEN_TTL_MS_MIN = 60 * 1000
TOKEN_TTL_MS_MAX = 24 * 60 * 60 * 1000
"""Consul's limits for tokens that expire (`acl_token_min_expiration_ttl` and `_max_`)."""

LOGIN_TTL_MS_DEFAULT = 8 * 60 * 60 * 1000
"""A working day, so that a person signs in once a day."""

LOGIN_CLAIMS_BYTES_MAX = 8 * 1024
"""The claims that a login's token keeps, as JSON. The 200 groups that Entra ID sends at most fit."""

CONFIG_BYTES_MAX = 64 * 1024
"""The size limit of an auth method's configuration, which holds only a few keys and claim mappings."""

SELECTOR_CHARS_MAX = 2048
BIND_NAME_CHARS_MAX = 512
BIND_VARS_MAX = 16
"""Size limits of one binding rule. They are needed because each login evaluates the binding rules."""

SHARED_ROLES_MAX = 256
"""The most roles that a cluster exports to one peer."""

# How long imported tokens work while their home is cut off. The leader stores a peer's health every 30 s.
STALE_MS_MIN = 60_000
STALE_MS_DEFAULT = 3_600_000
STALE_MS_MAX = 720 * 3_600_000
