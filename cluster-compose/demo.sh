#!/usr/bin/env bash
# Joins two clusters, breaks them in several ways, and checks each result.
set -euo pipefail
cd "$(dirname "$0")"
exec </dev/null
export no_proxy='*'
source demo/checks.sh

USAGE="Usage: demo.sh [--once] [--processes] [--cut SECONDS]
  --once         Remove the clusters and their data at the end.
  --processes    Run processes on 127.0.0.x instead of containers.
  --cut SECONDS  Cut the link for at least this long. [default: 60]"
ONCE=false RUNNER=containers CUT_S=60 IS_CUT=false
while (($#)); do
  case $1 in
    --once) ONCE=true ;;
    --processes) RUNNER=processes ;;
    --cut)
      [[ ${2:-} =~ ^[1-9][0-9]{0,3}$ ]] || fail "--cut needs seconds: give a number from 1 to 9999"
      CUT_S=$2
      shift
      ;;
    -h | --help) echo "$USAGE" && exit ;;
    *) fail "there is no option $1: see --help" ;;
  esac
  shift
done
command -v curl >/dev/null || fail "curl is missing: install it"
source "demo/$RUNNER.sh"

clean_up() {
  local code=$?
  set +e
  trap '' INT TERM
  [[ -z $CUSTOMER ]] || kill "$CUSTOMER" 2>/dev/null
  if $IS_CUT; then (heal_link); fi
  if ((code == 1)); then
    logs >"$WORK.log" 2>&1
    say "The last lines of all logs are in $WORK.log"
  fi
  (finish) || code=1
  rm -rf "$WORK"
  exit $code
}
WORK=$(mktemp -d "${TMPDIR:-/tmp}/weft-demo-XXXXXX")
trap clean_up EXIT
trap 'exit 130' INT TERM
SECONDS=0

step "Start two clusters"
up
await "east has three voting servers" '^3$' voters east
await "west has three voting servers" '^3$' voters west
if weft_in west peering status east >/dev/null 2>&1; then
  fail "the demo has already run in these clusters: remove them, and start again"
fi
await_page "east's web calls east's orders" '^200 .*east-v1' $EAST
await_page "west's web calls west's orders" '^200 .*west-v1' $WEST
await_page "east cannot call west yet" '^503 ' $EAST/peer
await "east has a mesh gateway" mesh-gateway weft_in east catalog services
await "west has a mesh gateway" mesh-gateway weft_in west catalog services
prove_apart

step "Join them with two commands"
west weft peering invite east >"$WORK/east.token"
east weft peering accept - <"$WORK/east.token"
await "west sees the peering too" ACTIVE weft_in west peering status
await "the servers talk through both gateways" "$WEST_GATEWAY through our gateway" weft_in east peering status west

step "Call across: an export, and an intention that names the peer"
configure west config/export-to-east.hcl
await_page "west's intention for its own web does not cover east's web" '^403 ' $EAST/peer
west weft intention create web@east orders
await_page "east's web calls west's orders through both gateways" '^200 .*west-v1' $EAST/peer
FIRST_CALL_S=$SECONDS
configure east config/export-to-west.hcl
east weft intention create web@west orders
await_page "the same peering serves the other direction" '^200 .*east-v1' $WEST/peer

step "One login for both clusters"
RULES='service_prefix "" { policy = "read" } service "orders" { policy = "read" intentions = "write" }'
on_laptop python3 "$FILES/demo/identity.py" ada.jwt >"$WORK/corp.json"
east weft acl policy create orders-team --rules-file - <<<"$RULES"
east weft acl role create developers --policy orders-team
east weft acl auth-method create corp --token-locality global --max-token-ttl 8h --config - <"$WORK/corp.json"
east weft acl binding-rule create --method corp --bind-type role --bind-name developers --selector 'value.name == "ada"'
west weft acl policy create from-east --rules-file - <<<"$RULES"
west weft acl peer accept east --ceiling from-east
east weft acl peer export west developers
ada weft cluster write east --http-addr "$(api_of east)" --ca-file "$(root_of east)"
ada weft cluster write west --http-addr "$(api_of west)" --ca-file "$(root_of west)" --login-at east
ada weft login --cluster east --method corp --bearer-token-file ada.jwt
await "ada's login at east works in west" orders on_laptop weft catalog services --cluster west
ada weft intention delete web@west orders --cluster east
ada weft intention delete web@east orders --cluster west
await_page "she has closed the way from east to west" '^403 ' $EAST/peer
await_page "and the way back" '^403 ' $WEST/peer
# The folder reverts her deletions, so each cluster refuses it, and gives the id that accepts that.
accept=()
for cluster in east west; do
  refusal=$(refused on_laptop weft plan "$FILES/config/everywhere" --cluster $cluster 2>&1)
  accept+=(--accept "${refusal##* }")
done
ada weft apply "$FILES/config/everywhere" --cluster east,west "${accept[@]}"
await_page "one command has opened the way again" '^200 .*west-v1' $EAST/peer
await_page "and the way back" '^200 .*east-v1' $WEST/peer
east weft acl token delete --subject ada
for cluster in east west; do
  await "$cluster refuses her" 'ACL not found' refused on_laptop weft catalog services --cluster $cluster
done

step "Kill all orders in east"
configure east config/retries.hcl
configure east config/resolver.hcl
start_customer $EAST
await_customer "east answers while it can" east-v1
kill_orders
await_customer "both instances are dead, and west answers" west-v1
start_orders
await_customer "the instances are back, and east answers again" east-v1
stop_customer

step "Release a new version as a canary"
start_customer $EAST
start_orders_v2
# Other work on this machine may slow all calls at any time, so a limit replaces the comparison of latencies.
east weft canary start orders --to v2 --steps 25,50,100 --interval 2s --min-requests 10 --patience 2m \
  --max-p99 10s --watch
await_customer "the new version answers all calls" east-v2
stop_customer
await_page "west's calls follow east's new split" '^200 .*east-v2' $WEST/peer

step "Inject a fault for the peer's calls only"
start_customer $WEST
west weft chaos start orders --name teapot --abort 418 --percent 100 --from web@east --for 5m
await_page "east's web gets the fault" '^418 ' $EAST/peer
await_customer "west's web does not" west-v1
west weft chaos stop teapot
await_page "the fault is gone" '^200 .*west-v1' $EAST/peer
stop_customer

step "Cut the link for $CUT_S s, and heal it"
start_customer $EAST $WEST
IS_CUT=true
cut_link
HEAL_AT=$((SECONDS + CUT_S))
await_page "calls across fail within a second" '^503 ' $EAST/peer 1
await "east reports the peering as failing" FAILING weft_in east peering status
await "east keeps what it has imported" orders weft_in east catalog services --peer west
east weft peering status
say "The link stays cut until the $CUT_S s are over."
while ((SECONDS <= HEAL_AT)); do sleep 1; done
heal_link
IS_CUT=false HEALED_AT=$SECONDS
await_page "east calls west again" '^200 .*west-v1' $EAST/peer
await_page "west calls east again" '^200 .*east-v2' $WEST/peer
await "the peering is active in east" ACTIVE weft_in east peering status
await "the peering is active in west" ACTIVE weft_in west peering status
say "Healing and these checks took $((SECONDS - HEALED_AT)) s."
stop_customer

if [[ $PROMETHEUS ]]; then
  step "Ask Prometheus at $PROMETHEUS"
  await "it scrapes east's three servers, its gateway and the sidecar of its web" '"5"]' \
    query 'sum(up{service!="orders"})'
  await "it has counted the calls that failed over to west" '"value"' \
    query 'weft_requests_total{datacenter="east", destination="orders", target=~".*west", status_class="2xx"} > 0'
fi

printf '\nEvery step was verified, in %d s.\n' $SECONDS
say "First call across clusters: $FIRST_CALL_S s after the start"
say "Memory of all $RUNNER: $(memory_mib) MiB"
if ! $ONCE; then
  say "The clusters keep running. Try: curl $EAST/peer"
  stay
fi
