"""The resources that ACL rules protect, and the levels of access."""

from enum import IntEnum


class Access(IntEnum):
    """The access that a request needs. A higher value includes the lower ones."""

    READ = 1
    LIST = 2  # reading many keys at once, if the key list policy is enabled
    WRITE = 3

    @property
    def word(self) -> str:
        return self.name.lower()


class Grant(IntEnum):
    """The access that an ACL rule grants. If rules tie, the higher value wins, so DENY beats all."""

    READ = 1
    LIST = 2
    WRITE = 3
    DENY = 4

    def allows(self, access: Access) -> bool:
        return self is not Grant.DENY and self >= access


LABELLED = ("agent", "event", "key", "node", "query", "service", "session")
"""Resources whose rules name one thing (`key "a"`) or many (`key_prefix "a/"`)."""

PLAIN = ("acl", "keyring", "mesh", "operator", "peering")
"""Resources whose rules have no label (`operator = "read"`)."""
