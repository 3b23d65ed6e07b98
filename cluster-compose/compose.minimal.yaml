# The smallest mesh: a registry, a service, and a page that calls it over mTLS. In this directory:
#   docker build -t weft .. && docker compose -p shop -f compose.minimal.yaml up -d
#   curl localhost:8080
x-service: &service
  image: weft
  environment:
    WEFT_HTTP_ADDR: https://registry:8501
    WEFT_CACERT: /mesh/ca.pem
    WEFT_HTTP_TOKEN_FILE: /mesh/services.token
  volumes: ["mesh:/mesh:ro", "./shop:/srv:ro"]
  depends_on: {registry: {condition: service_healthy}}
  restart: unless-stopped
  stop_grace_period: 45s

services:
  registry:
    image: weft
    command: server --init --data-dir data --bind 0.0.0.0 --advertise registry --share-dir /mesh --default-intention allow
    environment: {WEFT_HTTP_TOKEN_FILE: data/keys/management.token}
    volumes: ["registry:/var/lib/weft", "mesh:/mesh"]
    healthcheck: {test: [CMD, test, -e, /mesh/services.token], interval: 1s, retries: 60}
    restart: unless-stopped

  orders:
    <<: *service
    command: run --service orders --port 9001 -- python /srv/orders.py

  web:
    <<: *service
    command: run --service web --port 9000 --public-port 9000 --upstream orders=9002 -- python /srv/web.py
    ports: ["8080:9000"]

volumes: {registry: {}, mesh: {}}
