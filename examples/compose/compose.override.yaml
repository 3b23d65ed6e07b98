# Moves the application of compose.yaml into a mesh. ./weft is the unpacked archive. See docs/guides/compose.md.
# Weft's settings are flags, so `environment:` belongs to your application alone.
x-member: &member
  entrypoint: /opt/weft/bin/weft run --http-addr https://registry:8501 --ca-file /mesh/ca.pem --token-file /mesh/token
  depends_on: {setup: {condition: service_completed_successfully}}
  stop_grace_period: 45s

services:
  registry:
    image: debian:13-slim
    command: weft server --init --data-dir /data/weft --bind 0.0.0.0 --advertise registry
    environment: &operator
      PATH: /opt/weft/bin:/usr/bin
      WEFT_HTTP_TOKEN_FILE: /data/weft/keys/management.token
    volumes: ["./weft:/opt/weft:ro", "registry:/data"]
    networks: [mesh]
    healthcheck:
      test: [CMD, bash, -c, "test -e /data/weft/keys/agents.join && : </dev/tcp/127.0.0.1/8500"]
      interval: 2s
      retries: 60
    restart: unless-stopped

  # Runs at each `up`. It gives each service a token, and allows calls. All other calls are denied.
  setup:
    image: debian:13-slim
    command:
      - bash
      - -euc
      - |
        set -o pipefail
        token() {  # SERVICE [UID]: keeps a token that works, and otherwise makes one
          cd "/mesh/$$1"
          install -m 444 "$$WEFT_CACERT" ca.pem
          if ! weft acl token read --token-file token &>/dev/null; then
            weft acl token create --service-identity "$$1" --description "$$1 in compose" --format json |
              sed -n 's/.*"SecretID": "\(.*\)".*/\1/p' | install -m 400 /dev/stdin token.new
            mv token.new token
          fi
          chown "$${2:-0}" token
        }
        allow() {  # CALLER SERVICE: if somebody has denied the pair since, it names the deny and leaves it
          weft intention create "$$1" "$$2" || weft intention list
        }
        token nginx
        token api 1000
        token redis
        allow nginx api
        allow api redis
    environment: {<<: *operator, WEFT_HTTP_ADDR: "https://registry:8501", WEFT_CACERT: /data/weft/keys/ca.pem}
    volumes:
      - ./weft:/opt/weft:ro
      - registry:/data:ro
      - nginx-token:/mesh/nginx
      - api-token:/mesh/api
      - redis-token:/mesh/redis
    networks: [mesh]
    depends_on: {registry: {condition: service_healthy}}
    restart: on-failure:5

  nginx:
    <<: *member
    command: --service nginx --port 80 --public-port 80 --upstream api=8000 --stop-signal QUIT -- /docker-entrypoint.sh nginx -g "daemon off;"
    volumes: ["./weft:/opt/weft:ro", "nginx-token:/mesh:ro"]
    extra_hosts: ["api:127.0.0.1"]
    networks: [mesh]
    stop_signal: SIGTERM

  api:
    <<: *member
    command: --service api --port 8000 --upstream redis=6379 -- python /srv/api.py 127.0.0.1
    volumes: ["./weft:/opt/weft:ro", "api-token:/mesh:ro"]
    extra_hosts: ["redis:127.0.0.1"]
    networks: [mesh]

  # Weft cannot run in an Alpine image, so this sidecar has a container of its own.
  redis:
    command: redis-server --bind 127.0.0.1
    networks: [mesh]

  redis-sidecar:
    <<: *member
    image: debian:13-slim
    entrypoint: /opt/weft/bin/weft sidecar --http-addr https://registry:8501 --ca-file /mesh/ca.pem --token-file /mesh/token
    command: --service redis --port 6379
    volumes: ["./weft:/opt/weft:ro", "redis-token:/mesh:ro"]
    network_mode: service:redis
    restart: unless-stopped

networks: {mesh: {internal: true}}
volumes: {registry: {}, nginx-token: {}, api-token: {}, redis-token: {}}
