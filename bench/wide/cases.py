"""What is timed, in the order of a run. A later command may need an earlier one.

A word in braces stands for one of `catalog.Names`. The commands run in a folder with the config entries in
`mesh`. A case needs a spelling of its own, so the repeat of a write names its file in another way.
"""

_ENTRIES = """
    plan mesh --offline
    plan mesh
    apply mesh
    plan mesh --prune --owner bench
    config write one.json
    config write ./one.json
    config list
    config read service-defaults {callee}
    config history
    config diff {change}
    config export exported
    config check-upgrade
    config delete service-defaults single
    config undo {change}
    intention list
    intention match {callee}
    intention check {caller} {callee}
    intention create single {callee}
    plan mesh --accept drift
    intention read single {callee}
    intention update single {callee} --deny
    intention delete single {callee}
    intention learn learned
    intention audit
    explain {caller} {callee}
"""
_TRAFFIC = """
    status
    doctor
    top --once
    top {callee} --once
    graph
    graph {callee}
    graph --format svg
    proxies
    debug --service {callee} --for 1s --out debug.tar.gz
    canary start {caller} --version v1
    canary status {caller}
    canary rollback {caller}
    canary start {callee} --from v0 --to v1
    canary list
    canary status {callee}
    canary pause {callee}
    canary resume {callee}
    canary rollback {callee}
    chaos start {callee} --name bench --abort 503 --percent 1
    chaos list
    chaos status bench
    chaos stop bench
"""
_CATALOG = """
    catalog datacenters
    catalog nodes
    catalog services
    catalog instances {callee}
    services register --name single --port 80
    services list
    maint --enable --service single
    services deregister single
    kv put single value
    kv read single
    kv list config/
    kv export
    kv import @keys.json
    kv delete config/ --recurse
    consul catalog services
"""
_ACCESS = """
    acl policy create single --rules-file rules.hcl
    acl policy list
    acl policy read single
    acl policy update single --description changed
    acl role create single --policy single
    acl role list
    acl role read single
    acl role update single --description changed
    acl token create --role single
    acl token list
    acl token read {accessor}
    acl token update {accessor} --description changed
    acl token delete {accessor}
    acl role delete single
    acl policy delete single --yes
    acl auth-method list
    acl binding-rule list
    acl peer list
    join-token create --node single
    join-token list
    machine list
    gateway token mesh --out gateway.token
"""
_CLUSTER = """
    --version
    --help
    members
    operator agents
    operator raft list-peers
    operator autopilot state
    operator autopilot get-config
    operator autopilot set-config --max-trailing-logs 300
    peering invite single
    peering list
    peering read single
    peering delete single --yes
    ca roots
    ca get-config
    ca set-config --csr-per-second 100
    ca csr
    audit verify s0/audit.log
    backup backups
    backup verify backups
    snapshot save state.snap
    snapshot inspect state.snap
    snapshot restore state.snap
    ca rotate
"""


def _lines(*texts: str) -> tuple[str, ...]:
    return tuple(line.strip() for text in texts for line in text.strip().splitlines())


# The commands before the routes write the config entries.
FIRST_COMMANDS = _lines(_ENTRIES)
LAST_COMMANDS = _lines(_TRAFFIC, _CATALOG, _ACCESS, _CLUSTER)
FINDINGS = {"plan": 3, "status": 1, "doctor": 1, "config check-upgrade": 1}
"""The exit code with which a command reports changes or faults, although it has worked."""

ROUTES = _lines("""
    ui-session
    status/leader
    status/peers
    agent/condition
    agent/members?wan=1
    agent/metrics?format=prometheus
    operator/autopilot/state
    connect/ca/roots
    connect/ca/configuration
    peerings
    internal/ui/services
    internal/ui/node-summaries
    internal/ui/node/node-1
    internal/ui/config-names
    internal/ui/deletion?kind=service-defaults&name={callee}
    internal/ui/deletion?kind=service-intentions&name={callee}
    internal/ui/deletion?kind=token&name={accessor}
    internal/ui/deletion?kind=keys&name=config/
    impact/instances?id={callee}
    operator/machines
    mesh/unrouted/{callee}
    internal/ui/config-text/service-defaults/{callee}
    internal/ui/intention-summaries
    internal/ui/acl-deletion?accessor={accessor}
    health/service/{callee}
    health/connect/{callee}
    discovery-chain/{callee}
    config/service-defaults?filter=Name==%22{callee}%22
    connect/intentions/exact?source={caller}&destination={callee}
    kv/config/?keys&separator=/
    acl/tokens?imported
    acl/policies?imported
    acl/roles?imported
    acl/peers
    acl/holdings?accessor={accessor}
    mesh/graph?edges=false&all
    mesh/graph?service={callee}
    mesh/picture?width=1200
    mesh/picture?width=1200&focus={callee}
    mesh/service/{callee}
    mesh/history?service={callee}
    mesh/proxies
    mesh/enforcement?service={callee}
    mesh/canaries
    mesh/chaos/experiments
    mesh/changes?limit=20
    mesh/change/{change}?plan
    mesh/intention-preview?source={caller}&destination={callee}&action=deny
    mesh/remaining-access?source={caller}&destination={callee}
""")

LEFT_OUT = {
    "It runs until it is stopped": """
        dev, run, sidecar, server, agent, tap, connect, gateway egress, gateway ingress, gateway mesh
    """,
    "It changes this machine, or needs a supervised instance": """
        enable, disable, join, leave, unit, redirect, drain, machine token
    """,
    "It needs a further machine, cluster or provider": """
        login, logout, migrate, peering accept, gateway certificate, gateway renew, ca install-chain,
        machine add, machine remove, operator remove-agent, operator raft remove-peer, operator raft recover,
        operator raft transfer-leader, acl peer accept, acl peer export, acl peer reject, acl peer unexport,
        acl auth-method create, acl auth-method read, acl auth-method update, acl auth-method delete,
        acl binding-rule create, acl binding-rule read, acl binding-rule update, acl binding-rule delete,
        acl token block, acl token unblock
    """,
    "It reads no catalog": "assets, completion, tls, cluster, join-token delete",
    "The server has the operator's own token and key": """
        acl bootstrap, operator rotate-management-token, operator rotate-key, operator rotate-server-root,
        operator retire-server-root
    """,
    "It would end the canary that `canary rollback` ends": "canary abort, canary stop, canary promote",
    "It is another name of a command": """
        kv get, kv write, intention get, peering status, chaos abort
    """,
}
"""The commands and groups that are not timed, by the reason."""
