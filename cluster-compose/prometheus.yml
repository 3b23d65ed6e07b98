global: {scrape_interval: 5s, evaluation_interval: 15s}
rule_files: [rules.yml]

scrape_configs:
  - job_name: east
    tls_config: {ca_file: /east/ca.pem}
    authorization: {type: Bearer, credentials_file: /east/metrics.token}
    http_sd_configs:
      - url: https://east-1:8501/v1/mesh/scrape-targets
        refresh_interval: 5s
        tls_config: {ca_file: /east/ca.pem}
        authorization: {type: Bearer, credentials_file: /east/metrics.token}
