apiVersion: 1
datasources:
  - name: Prometheus for Weft
    uid: weft-prometheus
    type: prometheus
    access: proxy
    url: $PROMETHEUS_URL
    jsonData:
      timeInterval: 15s # the scrape interval, from which Grafana computes the range of a rate
