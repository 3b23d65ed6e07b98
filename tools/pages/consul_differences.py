"""The differences from Consul that remain. `make pages` writes them into the manual.

Each pattern must match a line of `Differential.found`, and each line must match a pattern.
"""

from typing import NamedTuple

SERVER = "server"
AGENT = "agent"


class Known(NamedTuple):
    """One row of the manual's table."""

    subject: str
    consul: str
    weft: str
    patterns: tuple[str, ...]
    only_through_agent: tuple[str, ...] = ()
    only_at_server: tuple[str, ...] = ()

    def patterns_of(self, way: str) -> tuple[str, ...]:
        return self.patterns + (self.only_through_agent if way == AGENT else self.only_at_server)


class Reason(NamedTuple):
    title: str
    why: str
    rows: tuple[Known, ...]


def _refused(*requests: str) -> tuple[str, ...]:
    return tuple(rf"{request}.* -> status 200 \| 400" for request in requests)


LATER = Reason(
    "As a later Consul",
    "Weft announces a later Consul than 1.7.3, and follows it where the two differ.",
    (
        Known(
            "a wrong request, an unknown row or token",
            "often 500; later versions give 4xx for many of them",
            "400, 403 or 404",
            (r"-> status 500 \| 40[034]", r"^GET acl/policy/.* -> status 403 \| 404"),
        ),
        Known(
            "`DefaultAddr`, `DefaultPort` and `Hash` of an intention",
            "shown",
            "taken in writes, and not shown",
            (r"intentions.* -> .*\.(DefaultAddr|DefaultPort|Hash): absent",),
        ),
        Known(
            "ids in a discovery chain",
            "`web.default.dc1`",
            "`web.default.default.dc1`",
            (r"^GET discovery-chain/plain -> \.Chain\.(StartNode|Nodes|Targets)",),
        ),
    ),
)

SAME_MEANING = Reason(
    "The same to a client",
    "Clients decode both forms to the same value, find it in another place, or show the text only to people.",
    (
        Known(
            "`Checks` of a session",
            "shown beside `NodeChecks`; an empty `NodeChecks` is kept",
            "shown as `NodeChecks`",
            (r"session/info.* -> \[\]\.NodeChecks: \d items", r"session/info.* -> \[\]\.Checks: absent"),
        ),
        Known(
            "`Index`, `LastContact`, `KnownLeader` in the body of a transaction or an executed query",
            "present",
            "only in the headers",
            (r"^(PUT txn|GET query/).* -> \.(Index|LastContact|KnownLeader|ConsistencyLevel): absent",),
        ),
        Known(
            "an empty list or map",
            "null in some fields, empty in others",
            "not always the same of the two",
            (
                r": null \| \{\}$",
                r": null \| \[\]$",
                r": \{\} \| null$",
                r"node-services/none -> .* \| null$",
            ),
        ),
        Known(
            "a field with its default value",
            "shown",
            "left out of upstreams, config entries, check definitions and `acl/replication`",
            (
                r'Upstreams\[\]\.(Datacenter|Config): absent, for (""|null)',
                r"^GET config/.*: absent, for \{\}",
                r'Destination\.Namespace: absent, for "default"',
                r"ReplicatedRoleIndex: absent, for 0",
                r'agent/health/.*\.Definition\.\w+: absent, for ("0s"|""|null|false)',
            ),
        ),
        Known(
            "`Type` of a check in `agent/health`",
            "empty",
            "the check's type",
            (r'agent/health/.*\.Type: "" \|',),
        ),
        Known('a session with the `TTL` `"0s"`', '`"0s"`', '`""`', (r'\.TTL: "0s" \| ""',)),
        Known(
            "a `LockDelay` above 60 s",
            "shown as given, and applied as 60 s",
            "shown and applied as 60 s",
            (r"LockDelay: 90000000000 \| 60000000000",),
        ),
        Known(
            "the intention from `*/*` to `*/*`",
            "namespaces `*`, precedence 1",
            "namespaces `default`, precedence 5; it is still the last to match",
            (r'(Source|Destination)NS: "\*" \| "default"', r"Precedence: 1 \| 5"),
            (r'^consul intention match .*"\*/\* =>',),
        ),
        Known(
            'rules with capitals in a policy word, such as `"READ"`',
            "shown as written",
            "shown as JSON in lower case, which servers of every version read alike",
            (r"^PUT acl/policy .*READ.* -> \.Rules",),
        ),
        Known(
            "the words of refusals, and of `Reason` in `connect/authorize`",
            "Consul's",
            "often others, which name the remedy",
            (r"Must provide key\" \| \"Missing key name", r"connect/authorize.* -> \.Reason"),
        ),
        Known(
            "`Content-Type` of plain text",
            "with or without `charset`",
            "not always the same of the two",
            (r"header content-type: text/plain(; charset=utf-8)? \| text/plain",),
        ),
    ),
)

STRICTER = Reason(
    "Refused by Weft",
    "Consul stores these and fails later, or ignores a part. Weft answers 400 and names the field.",
    (
        Known(
            "a port outside 0 to 65,535; no host name or IP address in the `Address` of a node, a proxy, a "
            "gateway or a native service, or in a gateway's `TaggedAddresses`",
            "stored",
            "refused; no proxy could dial it",
            _refused('"Port": 70000', '"Port": -1'),
        ),
        Known(
            "a node name with a space",
            "stored by `catalog/register`",
            "refused",
            _refused("node with space"),
        ),
        Known(
            "a check with an unknown status, or with a URL without a scheme",
            "stored, and never passes",
            "refused",
            _refused('"Status": "odd"', '"HTTP": "127'),
        ),
        Known(
            "tags over 256 KiB, a service id over 240 bytes, an address over 512 characters, "
            "a key over 2,048 bytes",
            "stored",
            "refused; see [Limits](limits.md#sizes-and-other-rates)",
            _refused('"Tags": ."xxx', '"ID": "xxx', "^PUT kv/kkk"),
        ),
        Known(
            "`proxy-defaults` of another name than `global`",
            "stored as `global`",
            "refused",
            _refused('"proxy-defaults", "Name": "odd"'),
        ),
        Known("a key that begins or ends with a space", "stored", "refused", _refused("^PUT kv/end%20")),
        Known(
            "text after a body's JSON; an empty operation in a transaction; an unknown resource in a policy",
            "ignored",
            "refused",
            _refused("and more", r"^PUT txn \[\{\}\]", '"Rules": "odd'),
        ),
        Known(
            "an unknown verb in a transaction", "409", "refused", (r'"Verb": "odd".* -> status 409 \| 400',)
        ),
        Known(
            "an unknown `Protocol`, `ExternalSNI`, or a redirect to another datacenter",
            "stored",
            "refused; no sidecar could obey it",
            _refused('"Protocol": "odd"', "ExternalSNI", '"Redirect": .*"Datacenter"'),
        ),
        Known(
            "another source or destination for an intention's id",
            "renames the intention",
            "refused; delete it and create another",
            _refused(r'^PUT connect/intentions/.*"a2"'),
        ),
    ),
)

SAFER = Reason(
    "Safer in Weft",
    "Consul's answer would lose a write, hide a denial, or serve a web page of a stranger.",
    (
        Known(
            "a foreign `Host` or `Origin` on loopback",
            "served",
            "403; [containers](../operating/containers.md) have a listener of their own",
            (r'"Host".* -> status 200 \| 403', r'"Origin".* -> status 200 \| 403'),
        ),
        Known(
            "`//` or `/./` in a key",
            "301, after which Go's client drops a write",
            "a write stores the key as written; a read finds it, or else the key of Consul's redirect",
            (r"^GET kv/d?/.* -> status 301 \| 200", r"^PUT kv/x/\./y.* -> status 301 \| 200"),
        ),
        Known(
            "`get` of an unreadable key in a transaction",
            "200 without the result",
            "403",
            (r'^PUT txn .*"get".* as \S+ -> status 200 \| 403',),
        ),
        Known(
            "the index of a prefix after `DELETE ?recurse` of a shorter one",
            "may stay or go back, so that a watch misses the deletion",
            "moves",
            (r"^INDEX of kv/config/shop/\?recurse after DELETE",),
        ),
        Known(
            "bytes in a key that are no UTF-8",
            "listed as U+FFFD, which names no key",
            "listed as written, such as `%FF`",
            (r"^GET kv/bytes/",),
        ),
        Known(
            "a known node id under a new name",
            "replaces the old node",
            "adds a node; a read by id finds the newer one",
            (r"^GET catalog/node/old-name -> : false \| true",),
        ),
    ),
)

LENIENT = Reason(
    "Taken by Weft",
    "Consul refuses these, although their meaning is clear.",
    (
        Known(
            "`get-tree` with an empty key",
            "409",
            "all keys",
            (r'"get-tree", "Key": "".* -> status 409 \| 200',),
        ),
        Known(
            "`acl/token/self` without a token",
            "403",
            "the anonymous token",
            (r"acl/token/self as nobody -> status 403 \| 200",),
        ),
        Known(
            "an empty `Interval` or `Script`, an empty check, `Weights` of zero",
            "400",
            "counts as absent",
            tuple(
                rf"{request}.* -> status 400 \| 200"
                for request in ('"Interval": ""', '"Script": ""', r'"Checks": \[\{\}\]', '"Passing": 0')
            ),
        ),
        Known(
            "`is empty` of a missing key in a filter; a malformed session id; deleting an unknown query",
            "500",
            "200",
            tuple(
                rf"{request}.* -> status 500 \| 200"
                for request in ("absent%20is%20empty", "info/short", "^DELETE query/")
            ),
        ),
    ),
)

OWN = Reason(
    "Another design",
    "Weft has no gossip, and it has its own log, CA, caches and DNS server.",
    (
        Known(
            "members, and the service `consul`",
            "gossip's ports, versions and segments",
            "Weft's own ports and versions; an agent's node has the metadata `weft-version`",
            (
                r"^GET agent/members -> \[\]\.(Port|Tags\.\w+|Protocol\w+|Delegate\w+):",
                r"consul-network-segment: absent|Meta: only Weft has \['weft-version'\]$",
                r"^GET catalog/service/consul -> \[\]\.Service(Meta|Port)",
                r"^GET operator/raft/configuration -> \.Servers\[\]\.Address",
            ),
            only_at_server=(r"-> \.Services\.consul\.(Meta|Port)",),
        ),
        Known(
            "`consul exec`, `consul rtt`",
            "run a command; estimate a time",
            "fail: agents run no commands for others, and nobody measures coordinates",
            (),
            (r"^consul exec .* -> exit 0 \| 1",),
        ),
        Known(
            "the CA's name and configuration",
            "has `IntermediateCertTTL` and `RotationPeriod`",
            "has neither; `State` shows the rotation",
            (r"ca/roots -> \.Roots\[\]\.(ID|Name):", r"ca/configuration -> \.(Config\.\w+: absent|State)"),
        ),
        Known("autopilot's `MinQuorum`", "0", "3", (r"MinQuorum: 0 \| 3",)),
        Known(
            "`TaggedAddresses` of a service",
            "gains `lan_ipv4` and `wan_ipv4` from `Address`",
            "as registered",
            (r'TaggedAddresses: absent, for \{"lan_ipv4"',),
        ),
        Known(
            "`X-Cache`",
            "with `?cached`, and from `agent/connect`",
            "with `?cached` at an agent",
            (r"agent/connect/(authorize|ca/).* -> header x-cache: absent",),
            only_at_server=(r"\?cached -> header x-cache: absent",),
        ),
        Known(
            "the index of `catalog/services`",
            "moves with any change of an instance",
            "moves when an instance comes or goes, or changes its name or tags",
            (r"^INDEX of catalog/services .*: true \| false",),
        ),
        Known(
            "DNS: metadata beside SRV; TXT or SOA of a service; AAAA of an IPv4 `addr` name",
            "records of other types than were asked for",
            "none of those records; see [DNS](dns.md#differences-from-consul)",
            (
                r"^DNS \S+ SRV -> only Consul: additional .* TXT",
                r"^DNS (web\.service\.consul (TXT|SOA)|\w+\.addr\.consul AAAA) -> ",
                r"^DNS e1\.node\.consul SRV -> only Weft: authority",
            ),
        ),
        Known(
            "DNS: an unknown datacenter, address or, at an agent, query; a foreign name; `service.consul`",
            "SERVFAIL; SERVFAIL; NXDOMAIN",
            "NXDOMAIN; REFUSED; an empty answer",
            (
                r"^DNS (web\.service\.far\.consul|9\.9\.9\.10\S+ PTR|example\.test) -> ",
                r"^DNS (service\.)?consul -> only \w+: (NXDOMAIN|NOERROR)",
            ),
            (r"^DNS none\.query\.consul -> ",),
        ),
    ),
)

REASONS = (LATER, SAME_MEANING, STRICTER, SAFER, LENIENT, OWN)
