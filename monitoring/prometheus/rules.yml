# Recording and alert rules for Weft. docs/operating/alerts.md explains them.
# The thresholds assume hourly backups, and leaf certificates that last 72 hours.
groups:
  - name: weft-traffic
    rules:
      # The caller's sidecar counts each call once, however often it retries.
      - record: edge:weft_requests:rate5m
        expr: sum by (datacenter, source, destination) (rate(weft_requests_total{direction="outbound"}[5m]))
      # The last line makes it 0, and not absent, while nothing fails.
      - record: edge:weft_failures:rate5m
        expr: |
          sum by (datacenter, source, destination) (
            rate(weft_requests_total{direction="outbound", grpc_status="none", status_class=~"none|5xx"}[5m])
            or rate(weft_requests_total{direction="outbound", grpc_status=~"2|4|12|13|14|15"}[5m])
          )
          or 0 * edge:weft_requests:rate5m
      # If nearly all calls are cancelled unanswered, the quick cancellations count too.
      - record: edge:weft_given_up:rate5m
        expr: |
          sum by (datacenter, source, destination) (
            rate(weft_requests_total{direction="outbound", grpc_status="1", status_class="none"}[5m])
            or rate(weft_requests_total{direction="outbound", status_class="cancelled"}[5m])
          ) > 0.9 * edge:weft_requests:rate5m
          or sum by (datacenter, source, destination) (rate(weft_given_up_requests_total{direction="outbound"}[5m]))
          or 0 * edge:weft_requests:rate5m
      - record: edge:weft_denials:rate5m
        expr: sum by (datacenter, source, destination) (rate(weft_errors_total{reason="denied"}[5m]))
      - record: destination:weft_failures_per_request:ratio_rate5m
        expr: |
          sum by (datacenter, destination) (edge:weft_failures:rate5m)
          / (sum by (datacenter, destination) (edge:weft_requests:rate5m) > 0)
      - record: destination:weft_given_up_per_request:ratio_rate5m
        expr: |
          sum by (datacenter, destination) (edge:weft_given_up:rate5m)
          / (sum by (datacenter, destination) (edge:weft_requests:rate5m) > 0)
      - record: destination:weft_request_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (datacenter, destination, le) (
            rate(weft_request_duration_seconds_bucket{direction="outbound"}[5m])
          ))
      - alert: WeftCallsFailing
        expr: |
          destination:weft_failures_per_request:ratio_rate5m
          + destination:weft_given_up_per_request:ratio_rate5m > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.destination }} fail or are given up."
      - alert: WeftNoPassingInstance
        expr: max by (datacenter, destination) (weft_mesh_passing_instances) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No instance of {{ $labels.destination }} passes its checks."
      # The catalog forgets a service whose last instance has left, but its callers still count their failures.
      - alert: WeftCallsFindNoInstance
        expr: |
          sum by (datacenter, destination) (rate(weft_errors_total{direction="outbound", reason="no_instance"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Calls to {{ $labels.destination }} fail, because it has no usable instance."
      - alert: WeftCallsDenied
        expr: edge:weft_denials:rate5m > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Intentions deny calls from {{ $labels.source }} to {{ $labels.destination }}."
      - alert: WeftInstanceEjected
        expr: max by (datacenter, destination) (max_over_time(weft_ejected_instances[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Callers keep ejecting instances of {{ $labels.destination }}."

  - name: weft-proxies
    rules:
      # The gauge is 0 before the first certificate.
      - alert: WeftCertificateExpiring
        expr: (weft_certificate_expiry_timestamp_seconds > 0) - time() < 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within a day."
      - alert: WeftSidecarDisconnected
        expr: weft_registry_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives no updates."
      - alert: WeftConfigRefused
        expr: sum by (datacenter) (weft_mesh_proxies_refused) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Proxies that reject their configuration: {{ $value }}."
      - alert: WeftServerOverloaded
        expr: >-
          weft_mesh_convergence_seconds > 10 or weft_server_loop_lag_seconds > 1
          or weft_mesh_proxies / weft_mesh_proxies_max > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lags, or is nearly full."
      - alert: WeftSpansLost
        expr: sum by (datacenter) (rate(weft_spans_total{result!="exported"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Spans do not reach the collector."

  # All processes of a machine share its disk, so these alerts are by node.
  - name: weft-machines
    rules:
      - alert: WeftDiskHung
        expr: group by (datacenter, node) (weft_trouble{part="disk", fault="hung"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} hangs."
      - alert: WeftDiskFull
        expr: group by (datacenter, node) (weft_trouble{part="disk", fault="full"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} is full."
      - alert: WeftServerLagging
        expr: |
          group by (datacenter, node) (weft_trouble{part="replica"})
          unless on (datacenter, node) weft_trouble{part="disk", fault=~"hung|full"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The server {{ $labels.node }} lags behind the cluster."
      - alert: WeftLogStuck
        expr: |
          group by (datacenter, node) (
            weft_trouble{part="log", fault!="slow"} or rate(weft_log_lines_dropped_total[2m]) > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A log on {{ $labels.node }} is stuck, so lines are lost."

  - name: weft-control-plane
    rules:
      # It also fires if no server of a cluster answers, and if Prometheus knows no server at all.
      - alert: WeftNoLeader
        expr: |
          group by (datacenter) (up{job="weft-server"}) unless on (datacenter) (consul_server_isLeader == 1)
          or absent(up{job="weft-server"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server leads, so writes and renewals fail."
      - alert: WeftProcessDown
        expr: up{job=~"weft-(server|agent|sidecar|gateway)"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gives no metrics."
      - alert: WeftServerCertificateExpiring
        expr: weft_server_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within 14 days."
      - alert: WeftRootExpiring
        expr: >
          max by (datacenter) (weft_ca_root_expiry_timestamp_seconds) - time() < 30 * 86400
          unless on (datacenter) weft_ca_chain_expiry_timestamp_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CA's root ends within 30 days."
      - alert: WeftChainExpiring
        expr: max by (datacenter) (weft_ca_chain_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CA's external chain expires within 30 days, or has lapsed. Renew it with weft ca csr and weft ca install-chain."
      - alert: WeftCertificateOrderFailing
        expr: max by (datacenter, certificate) (weft_acme_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The ACME orders of {{ $labels.certificate }} fail."
      - alert: WeftSiteCertificateExpiring
        expr: >
          max by (datacenter, gateway, port, host) (
            (weft_site_certificate_expiry_timestamp_seconds - time() > 0)
            < clamp_max((weft_site_certificate_expiry_timestamp_seconds - weft_site_certificate_start_timestamp_seconds) / 4, 14 * 86400)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.host }} ends in {{ $value | humanizeDuration }}."
      - alert: WeftSiteCertificateInvalid
        expr: >
          max by (datacenter, gateway, port, host) (
            weft_site_certificate_expiry_timestamp_seconds <= time() or weft_site_certificate_start_timestamp_seconds > time()
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.host }} has no valid certificate at {{ $labels.gateway }}."
      - alert: WeftAuthorizerFailing
        expr: sum by (datacenter, authorizer) (rate(weft_ext_authz_checks_total{result=~"failed.*"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The authorizer {{ $labels.authorizer }} gives no verdict on some requests."
      - alert: WeftPeeringStale
        expr: min by (datacenter, peer) (weft_peering_import_age_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The imports from {{ $labels.peer }} are {{ $value | humanizeDuration }} old."
      # The gauge is 0 before the first backup, for which a new cluster gets two hours too.
      - alert: WeftSnapshotTooOld
        expr: |
          time() - max by (datacenter) (weft_snapshot_last_success_timestamp_seconds) > 2 * 3600
          unless on (datacenter) (
            max by (datacenter) (weft_snapshot_last_success_timestamp_seconds) == 0
            unless on (datacenter) max_over_time(weft_snapshot_last_success_timestamp_seconds[1d] offset 2h)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No snapshot was saved for two hours."
      - alert: WeftLimitExceeded
        expr: rate(consul_rpc_rate_limit_exceeded[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} exceed the limit {{ $labels.limit_type }}."
