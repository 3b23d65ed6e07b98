title: Operator
about: |
  Servers, agents, the certificate authority, secrets and backups.

  Servers and agents join by `/v1/join`, `/v1/join/again`, `/v1/join/server` and `/v1/join/cluster`, which are internal.
  A join token authenticates the first three. The last shows only roots and addresses.
