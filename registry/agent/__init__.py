"""What only an agent does. Its composition root is `registry/processes/agent.py`.

`join/` makes the machine a member of a cluster, and holds its lease. `sync/` keeps it in step with the
servers, and forwards requests to them. Registrations and checks are in `registry/local_services/`, because
servers run them too.
"""
