# An application that knows nothing of Weft. compose.override.yaml moves it into a mesh.
services:
  nginx:
    image: nginx:1
    volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro"]
    ports: ["127.0.0.1:8080:80"]
    networks: [frontend]
    depends_on: [api]
    restart: unless-stopped

  api:
    image: python:3.14-slim
    command: python /srv/api.py 0.0.0.0
    user: "1000"
    volumes: ["./api.py:/srv/api.py:ro"]
    networks: [frontend, backend]
    depends_on: [redis]
    restart: unless-stopped

  redis:
    image: redis:7-alpine
    networks: [backend]
    restart: unless-stopped

networks: {frontend: {}, backend: {}}
