# Moves the application of compose.yaml into a mesh. ./weft is the unpacked archive. See docs/guides/compose.md.
x-registry: &registry
  WEFT_HTTP_ADDR: https://registry:8501
  WEFT_CACERT: /mesh/ca.pem
  WEFT_HTTP_TOKEN_FILE: /mesh/services.token

x-member: &member
  volumes: ["./weft:/opt/weft:ro", "mesh:/mesh:ro"]
  depends_on: {intentions: {condition: service_completed_successfully}}
  stop_grace_period: 45s

services:
  registry:
    image: debian:13-slim
    command: weft server --init --data-dir /data/weft --bind 0.0.0.0 --advertise registry --share-dir /mesh
    environment: &operator
      PATH: /opt/weft/bin:/usr/bin
      WEFT_HTTP_TOKEN_FILE: /data/weft/keys/management.token
    volumes: ["./weft:/opt/weft:ro", "mesh:/mesh", "registry:/data"]
    networks: [mesh]
    healthcheck:
      test: [CMD, bash, -c, "test -e /mesh/services.token && : </dev/tcp/127.0.0.1/8500"]
      interval: 2s
      retries: 60
    restart: unless-stopped

  # If somebody has denied a pair since, `create` names the deny and leaves it. The services start all the same.
  intentions:
    image: debian:13-slim
    command:
      - sh
      - -ec
      - |
        weft intention create nginx api || weft intention list
        weft intention create api redis || weft intention list
    environment: {<<: [*operator, *registry]}
    volumes: ["./weft:/opt/weft:ro", "mesh:/mesh", "registry:/data:ro"]
    networks: [mesh]
    depends_on: {registry: {condition: service_healthy}}
    restart: on-failure:5

  nginx:
    <<: *member
    command: /opt/weft/bin/weft run --port 80 --public-port 80 --stop-signal QUIT -- /docker-entrypoint.sh nginx -g "daemon off;"
    environment: {<<: *registry, WEFT_SERVICE: nginx, WEFT_UPSTREAM: api=8000}
    extra_hosts: ["api:127.0.0.1"]
    networks: [mesh]
    stop_signal: SIGTERM

  api:
    <<: *member
    command: /opt/weft/bin/weft run --port 8000 -- python /srv/api.py 127.0.0.1
    environment: {<<: *registry, WEFT_SERVICE: api, WEFT_UPSTREAM: redis=6379}
    extra_hosts: ["redis:127.0.0.1"]
    networks: [mesh]

  # Weft cannot run in an Alpine image, so this sidecar has a container of its own.
  redis:
    command: redis-server --bind 127.0.0.1
    networks: [mesh]

  redis-sidecar:
    <<: *member
    image: debian:13-slim
    command: /opt/weft/bin/weft sidecar --service redis --port 6379
    environment: *registry
    network_mode: service:redis
    restart: unless-stopped

networks: {mesh: {internal: true}}
volumes: {mesh: {}, registry: {}}
