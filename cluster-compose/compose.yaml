# Two clusters, east and west, on separate networks. Only their mesh gateways share one. In this directory:
#   docker build -t weft .. && docker compose up -d
#   ./demo.sh
# README.md explains the parts.
x-weft: &weft
  image: weft
  restart: unless-stopped
  stop_grace_period: 45s

x-east-server: &east-server
  <<: *weft
  networks: [east]
  environment: {WEFT_DATACENTER: east, WEFT_DATA_DIR: data, WEFT_BIND: 0.0.0.0, WEFT_HTTP_TOKEN_FILE: data/keys/management.token}

x-east-service: &east-service
  <<: *weft
  networks: [east]
  environment: {WEFT_HTTP_ADDR: "https://east-1:8501", WEFT_CACERT: /mesh/ca.pem, WEFT_HTTP_TOKEN_FILE: /mesh/services.token}
  volumes: ["east-mesh:/mesh:ro", "./shop:/srv:ro"]
  depends_on: {east-1: {condition: service_healthy}}

x-west-server: &west-server
  <<: *weft
  networks: [west]
  environment: {WEFT_DATACENTER: west, WEFT_DATA_DIR: data, WEFT_BIND: 0.0.0.0, WEFT_HTTP_TOKEN_FILE: data/keys/management.token}

x-west-service: &west-service
  <<: *weft
  networks: [west]
  environment: {WEFT_HTTP_ADDR: "https://west-1:8501", WEFT_CACERT: /mesh/ca.pem, WEFT_HTTP_TOKEN_FILE: /mesh/services.token}
  volumes: ["west-mesh:/mesh:ro", "./shop:/srv:ro"]
  depends_on: {west-1: {condition: service_healthy}}

services:
  east-1:
    <<: *east-server
    command: server --node-name east-1 --advertise east-1 --init --share-dir /mesh
    volumes: ["east-1:/var/lib/weft", "east-mesh:/mesh"]
    healthcheck: {test: [CMD, test, -e, /mesh/services.token], interval: 2s, retries: 60}

  east-2:
    <<: *east-server
    command: server --node-name east-2 --advertise east-2 --join-file /first/data/keys/servers.join
    volumes: ["east-2:/var/lib/weft", "east-1:/first:ro"]
    depends_on: {east-1: {condition: service_healthy}}

  east-3:
    <<: *east-server
    command: server --node-name east-3 --advertise east-3 --join-file /first/data/keys/servers.join
    volumes: ["east-3:/var/lib/weft", "east-1:/first:ro"]
    depends_on: {east-1: {condition: service_healthy}}

  east-setup:
    <<: *east-service
    entrypoint: [sh, /demo/setup.sh, /first/data/keys, /var/lib/weft]
    volumes: ["east-tokens:/var/lib/weft", "east-1:/first:ro", "./demo:/demo:ro", "./config:/config:ro"]
    restart: "no"

  # The inside listener takes the address that reaches the servers, so it is not on wan.
  east-gateway:
    <<: *east-service
    networks: [east, wan]
    command: gateway mesh --wan-address east-gateway:8444 --wan-bind 0.0.0.0:8444 --ca-file /tokens/ca.pem --token-file /tokens/gateway.token
    volumes: ["east-tokens:/tokens:ro"]
    depends_on: {east-setup: {condition: service_completed_successfully}}

  east-orders:
    <<: *east-service
    command: run --service orders --port 9001 --tag v1 -- env NAME=east-v1 python /srv/orders.py
    scale: 2

  east-orders-v2:
    <<: *east-service
    command: run --service orders --port 9001 --tag v2 -- env NAME=east-v2 python /srv/orders.py
    profiles: [canary]

  east-web:
    <<: *east-service
    command: run --service web --port 9000 --public-port 9000 --upstream orders=9002 --upstream orders@west=9003 -- python /srv/web.py
    ports: ["127.0.0.1:8081:9000"]

  west-1:
    <<: *west-server
    command: server --node-name west-1 --advertise west-1 --init --share-dir /mesh
    volumes: ["west-1:/var/lib/weft", "west-mesh:/mesh"]
    healthcheck: {test: [CMD, test, -e, /mesh/services.token], interval: 2s, retries: 60}

  west-2:
    <<: *west-server
    command: server --node-name west-2 --advertise west-2 --join-file /first/data/keys/servers.join
    volumes: ["west-2:/var/lib/weft", "west-1:/first:ro"]
    depends_on: {west-1: {condition: service_healthy}}

  west-3:
    <<: *west-server
    command: server --node-name west-3 --advertise west-3 --join-file /first/data/keys/servers.join
    volumes: ["west-3:/var/lib/weft", "west-1:/first:ro"]
    depends_on: {west-1: {condition: service_healthy}}

  west-setup:
    <<: *west-service
    entrypoint: [sh, /demo/setup.sh, /first/data/keys, /var/lib/weft]
    volumes: ["west-tokens:/var/lib/weft", "west-1:/first:ro", "./demo:/demo:ro", "./config:/config:ro"]
    restart: "no"

  west-gateway:
    <<: *west-service
    networks: [west, wan]
    command: gateway mesh --wan-address west-gateway:8444 --wan-bind 0.0.0.0:8444 --ca-file /tokens/ca.pem --token-file /tokens/gateway.token
    volumes: ["west-tokens:/tokens:ro"]
    depends_on: {west-setup: {condition: service_completed_successfully}}

  west-orders:
    <<: *west-service
    command: run --service orders --port 9001 --tag v1 -- env NAME=west-v1 python /srv/orders.py

  west-web:
    <<: *west-service
    command: run --service web --port 9000 --public-port 9000 --upstream orders=9002 --upstream orders@east=9003 -- python /srv/web.py
    ports: ["127.0.0.1:8082:9000"]

  # A developer's machine. It reaches both APIs, and forwards nothing between them.
  laptop:
    image: weft
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    networks: [east, west]
    environment: {WEFT_LOGIN_FILE: /var/lib/weft/login.json}
    volumes: ["east-mesh:/east:ro", "west-mesh:/west:ro", ".:/srv:ro"]
    depends_on: {east-1: {condition: service_healthy}, west-1: {condition: service_healthy}}

  # It watches east alone, because it cannot reach west.
  prometheus:
    image: prom/prometheus:v2.53.0
    networks: [east]
    user: "64321" # the owner of the tokens
    command: --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/tmp/data --storage.tsdb.retention.time=6h
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/prometheus/rules.yml:/etc/prometheus/rules.yml:ro
      - east-tokens:/east:ro
    tmpfs: ["/tmp:mode=1777"]
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped
    depends_on: {east-setup: {condition: service_completed_successfully}}

networks:
  east: {}
  west: {}
  wan: {name: weft-demo-wan, internal: true} # demo.sh cuts the link by this name

volumes:
  east-1: {}
  east-2: {}
  east-3: {}
  east-mesh: {}
  east-tokens: {}
  west-1: {}
  west-2: {}
  west-3: {}
  west-mesh: {}
  west-tokens: {}
