"""Writes docs/reference/config-entries.md from kinds and examples: `make pages`.

A tidy test runs the same code and compares.
"""

from pathlib import Path

from registry.config_entries.kinds import KINDS
from tools.pages.config_fields import page

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "reference" / "config-entries.md"
EXAMPLES = ROOT / "examples" / "config"

INTRO = """\
# Config entries

Config entries configure services and the mesh. Weft has Consul's kinds, and adds its own in the same style.
[Traffic](../guides/traffic.md) and [Intentions](../guides/intentions.md) show how to use them.
Write an entry from an HCL or JSON file:

    weft config write examples/config/service-defaults.hcl
    weft config read service-defaults orders
    weft config list service-defaults
    weft config delete service-defaults orders

- `PUT /v1/config` also writes an entry. `?cas=<ModifyIndex>` writes only if the entry is unchanged, and
  `?cas=0` only if it is new.
- Keys may be spelt `PathPrefix` or `path_prefix`. Durations use Go's format: `250ms`, `1m30s`.
- An unknown field or invalid value returns 400. The message begins with the field's path.
- A change that breaks a discovery chain returns 500, as in Consul. Examples are a cycle, an unknown subset,
  or a router or splitter on a service declared as `tcp`. An undeclared protocol is fine.
- A service's entry needs `service:write` on that service. It also needs `service:read` on every destination,
  including mirrors and failover targets. Mesh-wide entries need `mesh:write`.
- `GET /v1/discovery-chain/orders` shows the compiled routes, splits and targets of `orders`.

Upstream settings come from four places. A later one overrides an earlier one, field by field:

1. `Config` in proxy-defaults
2. `UpstreamConfig.Defaults` in the caller's service-defaults
3. `UpstreamConfig.Overrides` in the caller's service-defaults
4. `Config` of the upstream in the caller's registration

Some examples expose a database. Callers reach it from loopback, so PostgreSQL's `trust` for loopback admits
them all; see [Services](../guides/services.md).

An upstream's settings apply to all its targets, unless a target's service has its own settings.

The examples are in `examples/config`, and you can write them in the order of this page. Only
`inline-certificate` needs your own key first. In the tables, `[]`
stands for each item of a list, and `["…"]` for each value of a map.
"""

VALUES = """\

## Missing and repeated headers

A condition on the value of a header does not match a request without that header, with or without
`Invert`. Only `Present` with `Invert` matches a missing header. Envoy and Consul decide likewise. To
deny requests from other teams than blue, and requests without a team, write two `deny` permissions:

```hcl
Permissions = [
  { Action = "deny", HTTP { Header = [{ Name = "x-team", Present = true, Invert = true }] } },
  { Action = "deny", HTTP { Header = [{ Name = "x-team", Exact = "blue", Invert = true }] } },
  { Action = "allow", HTTP { PathPrefix = "/" } }
]
```

A header may appear in several lines, and a line may hold a list. Applications differ in which value they
read, so the permissions of intentions are strict:

- `deny` matches if any value matches. It compares the host without case and port.
- `allow` requires a match of every line, and of all lines joined by `, `. `Contains` tests only the joined
  lines, so it can find a member of a list.
- `Invert` swaps these rules. An `allow` for everything except `guest` does not match `guest, admin`.
- The same rules apply to a repeated query parameter.

A rate limit counts a request if any value matches. Routes and faults test the joined lines of a header, and
any value of a query parameter.
"""


def render() -> str:
    return page(INTRO, {kind: (EXAMPLES / f"{kind}.hcl").read_text() for kind in KINDS}) + VALUES
