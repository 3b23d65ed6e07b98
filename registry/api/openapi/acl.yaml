title: ACLs
about: Tokens, policies, roles and logins, and the roles that clusters share. An update replaces the whole object. A write that would remove the last way to manage the cluster gets 409.
