# How demo.sh runs the clusters as processes on Linux. containers.sh defines the same names.
# East is on 127.0.0.1x, west on 127.0.0.2x, and the gateways' outside listeners on 127.0.0.3x.
# Applications and upstreams share 127.0.0.1, ports 18100 to 18229.
EAST=http://127.0.0.1:18100
WEST=http://127.0.0.1:18200
PROMETHEUS=
WEST_GATEWAY=127.0.0.32:8444
FILES=$PWD
declare -A NUMBER=([east]=1 [west]=2) PID=()

command -v weft >/dev/null || fail "weft is not on the PATH: run 'make demo-clusters'"
unset "${!WEFT_@}" "${!CONSUL_@}" # they describe the user's own cluster
python3 -c 'import socket; [socket.create_server(("127.0.0.1", port)).close() for port in range(18100, 18230)]' \
  2>/dev/null || fail "a port from 18100 to 18229 is taken: stop the other demo, or the program that has it"

spawn() { # NAME COMMAND...; the process does not get our Ctrl-C, and ends if we are killed
  TMPDIR=$WORK setsid setpriv --pdeathsig TERM "${@:2}" >>"$WORK/$1.log" 2>&1 &
  PID[$1]=$!
  disown
}

family() { # NAME...; prints the ids of these processes and their children
  local name
  for name; do
    [[ ! -e /proc/${PID[$name]} ]] || echo "${PID[$name]}"
    grep -ls "^PPid:.${PID[$name]}$" /proc/[0-9]*/status | cut -d/ -f3 || true
  done
}

crash() { # NAME...
  local name
  kill -KILL $(family "$@") 2>/dev/null || true
  for name; do unset "PID[$name]"; done
}

as() { # CLUSTER TOKEN COMMAND...
  local keys=$WORK/$1-1/keys
  WEFT_HTTP_ADDR=$(api_of "$1") WEFT_CACERT=$keys/ca.pem WEFT_HTTP_TOKEN_FILE=$keys/$2.token "${@:3}"
}

server() { # CLUSTER HOST OPTION...
  spawn "$1-$2" weft server --datacenter "$1" --node-name "$1-$2" --data-dir "$WORK/$1-$2" \
    --bind "127.0.0.${NUMBER[$1]}$2" --http-port 0 --dns-port -1 "${@:3}"
}

orders() { # CLUSTER HOST VERSION
  local port=18${NUMBER[$1]}2$2
  as "$1" services spawn "$1-orders-$2" weft run --service orders --port "$port" --tag "$3" \
    --address "127.0.0.${NUMBER[$1]}$2" -- env "NAME=$1-$3" "PORT=$port" python3 shop/orders.py
}

complete_cluster() { # CLUSTER PEER
  local n=${NUMBER[$1]} keys=$WORK/$1-1/keys tokens=$WORK/$1-tokens
  await "$1 has a leader" . ls "$keys/services.token"
  server "$1" 2 --join-file "$keys/servers.join"
  server "$1" 3 --join-file "$keys/servers.join"
  mkdir "$tokens"
  as "$1" management sh demo/setup.sh "$keys" "$tokens" >/dev/null
  as "$1" services spawn "$1-gateway" weft gateway mesh --address "127.0.0.${n}4" \
    --wan-address "127.0.0.3$n:8444" --token-file "$tokens/gateway.token"
  as "$1" services spawn "$1-web" weft run --service web --port "18${n}00" --address "127.0.0.${n}5" \
    --upstream "orders=18${n}02" --upstream "orders@$2=18${n}03" \
    -- env BIND=127.0.0.1 "PORT=18${n}00" python3 shop/web.py
}

up() {
  mkdir "$WORK"/{east,west}-mesh
  server east 1 --init --share-dir "$WORK/east-mesh"
  server west 1 --init --share-dir "$WORK/west-mesh"
  complete_cluster east west
  start_orders
  complete_cluster west east
  orders west 6 v1
}
weft_in() { as "$1" management weft "${@:2}"; }
on_laptop() { (cd "$WORK" && WEFT_LOGIN_FILE=$WORK/login.json "$@"); }
api_of() { echo "https://127.0.0.${NUMBER[$1]}1:8501"; }
root_of() { echo "$WORK/$1-1/keys/ca.pem"; }
kill_orders() { crash east-orders-6 east-orders-7; }
start_orders() { orders east 6 v1 && orders east 7 v1; }
start_orders_v2() { orders east 8 v2; }
prove_apart() { say "Processes share one network. Only the demo in containers keeps the clusters apart."; }
# Loopback has no cable to pull. A frozen gateway is as silent as a cut link.
cut_link() { kill -STOP $(family west-gateway); }
heal_link() { kill -CONT $(family west-gateway); }
logs() { tail -n 12 "$WORK"/*.log; }

memory_mib() {
  family "${!PID[@]}" | sed 's|.*|/proc/&/smaps_rollup|' | xargs awk '/^Pss:/ { sum += $2 } END { printf "%d", sum / 1024 }'
}

stay() {
  say "For weft commands in east: export $(as east management env | grep ^WEFT_ | xargs)"
  say "Ctrl-C ends both clusters."
  while sleep 1; do :; done
}

finish() { crash "${!PID[@]}"; } # their data goes too, so there is nothing to drain
