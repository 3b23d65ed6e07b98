#!/bin/sh
# Prepares a new cluster: setup.sh KEYS OUT. KEYS is the first server's directory of keys.
# OUT gets a token for the mesh gateway, a token for Prometheus, and last of all ca.pem.
set -eu
umask 077
keys=$1 out=$2
export WEFT_CACERT="$keys/ca.pem" WEFT_HTTP_TOKEN_FILE="$keys/management.token"
[ ! -e "$out/ca.pem" ] || exit 0

token() { # NAME RULES
  weft acl policy create "$1" --rules "$2"
  weft acl token create --policy "$1" --format json | sed -n 's/.*"SecretID": *"\([^"]*\)".*/\1/p' >"$out/$1.token"
  test -s "$out/$1.token"
}

token gateway 'mesh = "write"
service "mesh-gateway" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }'
token metrics 'peering = "read"
agent_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }'
for entry in defaults mesh; do weft config write "$(dirname "$0")/../config/$entry.hcl"; done
weft intention create web orders
cp "$keys/ca.pem" "$out/ca.pem"
