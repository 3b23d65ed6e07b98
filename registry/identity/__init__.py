"""Authenticates tokens and agents, and issues credentials and certificates by the rules in `ca`.

Start with `authenticator` for ACL tokens, `issuer` for leaves, and `enroller` for joining agents. A leaf is
recorded before it is handed out, and only if its credential is valid and its root still signs.
"""
