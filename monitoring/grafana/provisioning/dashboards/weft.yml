apiVersion: 1
providers:
  - name: weft
    folder: Weft
    type: file
    options: {path: /etc/grafana/weft}
