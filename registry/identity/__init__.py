"""Authenticates tokens and agents, and issues credentials and certificates by the rules in `ca`.

Start with `authenticator` for ACL tokens, `issuer` for leaf certificates, and `enroller` for joining agents.
A certificate is recorded in the log before it is handed out. That succeeds only if the requester's credential
is valid and the signing root is still active.
"""
