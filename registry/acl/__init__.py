"""Access control: the rule language, token secrets, and permission checks. Sans-IO.

Start with `rules`, which parses policies, and `authorizer`, which evaluates them. `templates` has the
built-in policies. The language and its precedence follow Consul's documentation of ACL rules.
"""
