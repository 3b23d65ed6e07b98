"""The everyday commands of the real `consul` program."""

from pathlib import Path

from .compare import Differential
from .sides import NODE, run_consul

ID = r"ID:\s+(\S+)"


def commands(both: Differential, folder: Path) -> None:
    for number, side in enumerate(both.sides):
        side.kept["archive"] = folder / f"{number}.snap"
    (folder / "keys.json").write_text('[{"key": "cli/imported", "flags": 1, "value": "MQ=="}]')
    (folder / "service.hcl").write_text('service { name = "filed" port = 1 check { ttl = "1h" } }')
    (folder / "entry.hcl").write_text('Kind = "service-defaults"\nName = "cli"\nProtocol = "http"')

    both.run("kv put -flags=2 cli/a 1", f"kv import @{folder}/keys.json")
    both.run("kv put -cas -modify-index=1 cli/a 2", "kv get none", code=1)
    both.run("kv get -detailed cli/a", "kv get -keys cli/", "kv get -recurse cli")
    both.run(
        "kv export cli/", "watch -type=key -key=cli/a", "kv delete -recurse cli/", "lock cli/lock /bin/true"
    )

    both.run(
        "services register -name=cli -port=80 -tag=a -meta=k=v", f"services register {folder}/service.hcl"
    )
    both.run("maint -enable -service=cli -reason=why", "maint", "maint -disable -service=cli")
    both.settle()
    both.run("catalog datacenters", "catalog nodes -service=none", "catalog services -node=e1 -tags")
    both.run("services deregister -id=cli", f"services deregister {folder}/service.hcl")

    both.run(
        "intention create -deny web cli", "intention create -replace -allow web cli", "intention get web cli"
    )
    both.run("intention check web cli", "intention match cli", "intention delete web cli")
    both.run(f"config write {folder}/entry.hcl", "config read -kind=service-defaults -name=cli")
    both.run("config list -kind=service-splitter", "config delete -kind=service-defaults -name=cli")

    both.run("acl policy create -name=cli -rules='operator = \"read\"'", "acl policy read -name=cli")
    both.run("acl policy update -name=cli -description=changed", "acl role create -name=cli -policy-name=cli")
    both.run("acl token create -role-name=cli -service-identity=web", keep={"accessor": ID})
    both.run(
        "acl token update -id=@accessor@ -policy-name=cli", "acl token clone -id=@accessor@ -description=c"
    )
    both.run("acl token delete -id=@accessor@", "acl role delete -name=cli", "acl policy delete -name=cli")

    both.run("event -name=cli payload", "reload", "exec /bin/true")
    assert "Could not find a coordinate" in run_consul(both.sides[1], both.consul, ["rtt", "s1", NODE]).stderr
    both.run(
        *("members", "info", "catalog nodes -detailed", "watch -type=service -service=web", "acl token list"),
        *("operator raft list-peers", "operator autopilot get-config", "connect ca get-config"),
        "operator autopilot set-config -max-trailing-logs=300",
        *("snapshot save @archive@", "snapshot inspect @archive@", "snapshot restore @archive@"),
        output=False,
    )
