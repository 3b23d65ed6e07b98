# promtool test rules rules_test.yml
# Each alert fires for the cluster "bad" and stays quiet for the cluster "good".
rule_files: [rules.yml]
tests:
  - name: traffic
    interval: 1m
    input_series:
      - series: weft_requests_total{datacenter="bad", direction="outbound", source="web", destination="orders", status_class="2xx", grpc_status="0"}
        values: 0+300x30
      - series: weft_requests_total{datacenter="bad", direction="outbound", source="web", destination="orders", status_class="2xx", grpc_status="14"}
        values: 0+60x30
      - series: weft_requests_total{datacenter="bad", direction="outbound", source="web", destination="orders", status_class="5xx", grpc_status="none"}
        values: 0+60x30
      - series: weft_requests_total{datacenter="bad", direction="outbound", source="web", destination="orders", status_class="none", grpc_status="none"}
        values: 0+60x30
      - series: weft_requests_total{datacenter="bad", direction="inbound", source="web", destination="orders", status_class="5xx", grpc_status="none"}
        values: 0+60x30
      # Hedged calls are cancelled quickly, and are no failures.
      - series: weft_requests_total{datacenter="good", direction="outbound", source="web", destination="orders", status_class="2xx", grpc_status="0"}
        values: 0+60x30
      - {series: 'weft_given_up_requests_total{datacenter="good", direction="outbound", source="web", destination="orders"}', values: 0x30}
      - series: weft_requests_total{datacenter="good", direction="outbound", source="web", destination="orders", status_class="none", grpc_status="1"}
        values: 0+60x30
      - series: weft_requests_total{datacenter="idle", direction="outbound", source="web", destination="orders", status_class="5xx", grpc_status="none"}
        values: 7x30
      - {series: 'weft_errors_total{datacenter="bad", source="web", destination="stock", reason="denied"}', values: 0+1x30}
      - {series: 'weft_errors_total{datacenter="good", source="web", destination="stock", reason="denied"}', values: 0+0x24 3x5}
      - {series: 'weft_ejected_instances{datacenter="bad", destination="orders"}', values: 1x20 0 0 1x7}
      - {series: 'weft_ejected_instances{datacenter="good", destination="orders"}', values: 0+0x27 1 0 0}
      - {series: 'weft_request_duration_seconds_bucket{direction="outbound", destination="orders", le="1.0"}', values: 0+60x30}
      - {series: 'weft_request_duration_seconds_bucket{direction="outbound", destination="orders", le="+Inf"}', values: 0+60x30}
    promql_expr_test:
      - expr: 1 * destination:weft_failures_per_request:ratio_rate5m
        eval_time: 30m
        exp_samples:
          - {labels: '{datacenter="bad", destination="orders"}', value: 0.375}
          - {labels: '{datacenter="good", destination="orders"}', value: 0}
      - expr: 1 * destination:weft_request_duration_seconds:p99_rate5m
        eval_time: 30m
        exp_samples: [{labels: '{destination="orders"}', value: 0.99}]
    alert_rule_test:
      - alertname: WeftCallsFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: bad, destination: orders}
            exp_annotations: {summary: "37.5% of the calls to orders fail or are given up."}
      - alertname: WeftCallsDenied
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, source: web, destination: stock}
            exp_annotations: {summary: "Intentions deny calls from web to stock."}
      - alertname: WeftInstanceEjected
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, destination: orders}
            exp_annotations: {summary: "Callers keep ejecting instances of orders."}

  - name: calls without an answer
    interval: 1m
    input_series:
      - series: weft_requests_total{direction="outbound", destination="hangs", status_class="2xx", grpc_status="none"}
        values: 0+180x30
      - series: weft_requests_total{direction="outbound", destination="hangs", status_class="cancelled", grpc_status="none"}
        values: 0+60x30
      - {series: 'weft_given_up_requests_total{direction="outbound", destination="hangs"}', values: 0+60x30}
      # Its callers wait only 50 ms.
      - series: weft_requests_total{direction="outbound", destination="dead", status_class="cancelled", grpc_status="none"}
        values: 0+60x30
      - {series: 'weft_given_up_requests_total{direction="outbound", destination="dead"}', values: 0x30}
    alert_rule_test:
      - alertname: WeftCallsFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, destination: hangs}
            exp_annotations: {summary: "25% of the calls to hangs fail or are given up."}
          - exp_labels: {severity: critical, destination: dead}
            exp_annotations: {summary: "100% of the calls to dead fail or are given up."}

  - name: proxies
    interval: 1m
    input_series:
      - {series: 'weft_certificate_expiry_timestamp_seconds{datacenter="bad", instance="web"}', values: 80000x30}
      - {series: 'weft_certificate_expiry_timestamp_seconds{datacenter="good", instance="web"}', values: 130000x30}
      - {series: 'weft_certificate_expiry_timestamp_seconds{datacenter="good", instance="starting"}', values: 0+0x30}
      - {series: 'weft_registry_connected{datacenter="bad", instance="web"}', values: 1 0+0x29}
      - {series: 'weft_registry_connected{datacenter="good", instance="web"}', values: 1x28 0 0}
      - {series: 'weft_mesh_proxies_refused{datacenter="bad"}', values: 2x30}
      - {series: 'weft_mesh_proxies_refused{datacenter="good"}', values: 0+0x30}
      - {series: 'weft_spans_total{datacenter="bad", result="failed"}', values: 0+9x30}
      - {series: 'weft_spans_total{datacenter="good", result="exported"}', values: 0+9x30}
    alert_rule_test:
      - alertname: WeftCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: bad, instance: web}
            exp_annotations: {summary: "The certificate of web ends within a day."}
      - alertname: WeftSidecarDisconnected
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, instance: web}
            exp_annotations: {summary: "web receives no updates."}
      - alertname: WeftConfigRefused
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: bad}
            exp_annotations: {summary: "Proxies that reject their configuration: 2."}
      - alertname: WeftSpansLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad}
            exp_annotations: {summary: "Spans do not reach the collector."}

  - name: certificates of sites
    interval: 1m
    input_series:
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="ending"}', values: -7000000x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="ending"}', values: 88200x30}
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="short"}', values: -259200x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="short"}', values: 259200x30}
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="long"}', values: -30000000x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="long"}', values: 1300000x30}
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="expired"}', values: -7000000x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="expired"}', values: 600x30}
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="early"}', values: 9000x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="early"}', values: 9000000x30}
      - {series: 'weft_site_certificate_start_timestamp_seconds{gateway="edge", port="443", host="none"}', values: 0x30}
      - {series: 'weft_site_certificate_expiry_timestamp_seconds{gateway="edge", port="443", host="none"}', values: 0x30}
    alert_rule_test:
      - alertname: WeftSiteCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, gateway: edge, port: "443", host: ending}
            exp_annotations: {summary: "The certificate of ending ends in 1d 0h 0m 0s."}
      - alertname: WeftSiteCertificateInvalid
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, gateway: edge, port: "443", host: expired}
            exp_annotations: {summary: "expired has no valid certificate at edge."}
          - exp_labels: {severity: critical, gateway: edge, port: "443", host: early}
            exp_annotations: {summary: "early has no valid certificate at edge."}
          - exp_labels: {severity: critical, gateway: edge, port: "443", host: none}
            exp_annotations: {summary: "none has no valid certificate at edge."}

  - name: control plane
    interval: 1m
    input_series:
      - {series: 'up{datacenter="bad", job="weft-server", instance="s1"}', values: 0+0x30}
      - {series: 'up{datacenter="good", job="weft-server", instance="s1"}', values: 1x30}
      - {series: 'consul_server_isLeader{datacenter="bad", instance="s2"}', values: 0+0x30}
      - {series: 'consul_server_isLeader{datacenter="good", instance="s2"}', values: 1x30}
      - {series: 'weft_server_certificate_expiry_timestamp_seconds{datacenter="bad", instance="s1"}', values: 1000000x30}
      - {series: 'weft_server_certificate_expiry_timestamp_seconds{datacenter="good", instance="s1"}', values: 2000000x30}
      - {series: 'weft_acme_failing{datacenter="bad", certificate="shop"}', values: 1x30}
      - {series: 'weft_acme_failing{datacenter="good", certificate="shop"}', values: 0x30}
      - {series: 'weft_ext_authz_checks_total{datacenter="bad", authorizer="opa", result="failed_open"}', values: 0+1x30}
      - {series: 'weft_ext_authz_checks_total{datacenter="good", authorizer="opa", result="denied"}', values: 0+1x30}
      - {series: 'weft_ca_root_expiry_timestamp_seconds{datacenter="bad"}', values: 2000000x30}
      - {series: 'weft_ca_root_expiry_timestamp_seconds{datacenter="good"}', values: 3000000x30}
      - {series: 'weft_peering_import_age_seconds{datacenter="bad", peer="west"}', values: 0+60x30}
      - {series: 'weft_peering_import_age_seconds{datacenter="good", peer="west"}', values: 0+0x28 60 120}
      - {series: 'weft_snapshot_last_success_timestamp_seconds{datacenter="bad"}', values: -7200x30}
      - {series: 'weft_snapshot_last_success_timestamp_seconds{datacenter="good"}', values: 60x30}
      - {series: 'consul_rpc_rate_limit_exceeded{datacenter="bad", instance="s1", limit_type="global/read"}', values: 0+5x30}
      - {series: 'consul_rpc_rate_limit_exceeded{datacenter="good", instance="s1", limit_type="global/read"}', values: 5x30}
    alert_rule_test:
      - alertname: WeftNoLeader
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: bad}
            exp_annotations: {summary: "No server leads, so writes and renewals fail."}
      - alertname: WeftProcessDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, job: weft-server, instance: s1}
            exp_annotations: {summary: "s1 gives no metrics."}
      - alertname: WeftServerCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, instance: s1}
            exp_annotations: {summary: "The certificate of s1 ends within 14 days."}
      - alertname: WeftCertificateOrderFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, certificate: shop}
            exp_annotations: {summary: "The ACME orders of shop fail."}
      - alertname: WeftAuthorizerFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, authorizer: opa}
            exp_annotations: {summary: "The authorizer opa gives no verdict on some requests."}
      - alertname: WeftRootExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad}
            exp_annotations: {summary: "The CA's root ends within 30 days."}
      - alertname: WeftPeeringStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, peer: west}
            exp_annotations: {summary: "The imports from west are 30m 0s old."}
      - alertname: WeftSnapshotTooOld
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
      - alertname: WeftLimitExceeded
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: bad, instance: s1, limit_type: global/read}
            exp_annotations: {summary: "Clients of s1 exceed the limit global/read."}

  # In "good", s1 leads until it dies after two hours. s2 restarts, and gives 0 while it replays its log.
  # The job of "dead" runs once, and that of "never" not at all. "new" is set up in the fourth hour.
  - name: hourly backup
    interval: 1m
    input_series:
      - series: weft_snapshot_last_success_timestamp_seconds{datacenter="good", instance="s1"}
        values: 0x16 1020x59 4620x42 stale
      - series: weft_snapshot_last_success_timestamp_seconds{datacenter="good", instance="s2"}
        values: 0x16 1020x59 4620x59 8220x9 _x3 0x1 8220x44 11820x59 15420x43
      - series: weft_snapshot_last_success_timestamp_seconds{datacenter="dead", instance="s1"}
        values: 0x16 1020x283
      - series: weft_snapshot_last_success_timestamp_seconds{datacenter="never", instance="s1"}
        values: 0x300
      - series: weft_snapshot_last_success_timestamp_seconds{datacenter="new", instance="s1"}
        values: _x200 0x56 15420x43
    alert_rule_test:
      - alertname: WeftSnapshotTooOld
        eval_time: 2h
        exp_alerts: []
      - alertname: WeftSnapshotTooOld
        eval_time: 2h10m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: never}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
      - alertname: WeftSnapshotTooOld
        eval_time: 2h32m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: dead}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
          - exp_labels: {severity: warning, datacenter: never}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
      - alertname: WeftSnapshotTooOld
        eval_time: 4h16m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: dead}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
          - exp_labels: {severity: warning, datacenter: never}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
      - alertname: WeftSnapshotTooOld
        eval_time: 5h
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: dead}
            exp_annotations: {summary: "No snapshot was saved for two hours."}
          - exp_labels: {severity: warning, datacenter: never}
            exp_annotations: {summary: "No snapshot was saved for two hours."}

  - name: external chain
    interval: 1m
    input_series:
      - {series: 'weft_ca_chain_expiry_timestamp_seconds{datacenter="ending"}', values: 2590000x30}
      - {series: 'weft_ca_root_expiry_timestamp_seconds{datacenter="ending"}', values: 2590000x30}
      - {series: 'weft_ca_chain_expiry_timestamp_seconds{datacenter="lapsed"}', values: 600x30}
      - {series: 'weft_ca_root_expiry_timestamp_seconds{datacenter="lapsed"}', values: 300000000x30}
      - {series: 'weft_ca_chain_expiry_timestamp_seconds{datacenter="good"}', values: 2600000x30}
      # A follower that has not applied the renewal yet.
      - {series: 'weft_ca_chain_expiry_timestamp_seconds{datacenter="good", instance="s2"}', values: 600x30}
    alert_rule_test:
      - alertname: WeftChainExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, datacenter: ending}
            exp_annotations: &renew
              summary: "The CA's external chain expires within 30 days, or has lapsed. Renew it with weft ca csr and weft ca install-chain."
          - exp_labels: {severity: warning, datacenter: lapsed}
            exp_annotations: *renew
      # Its remedy, a rotation, is refused under an external chain.
      - alertname: WeftRootExpiring
        eval_time: 30m
        exp_alerts: []

  - name: no targets
    interval: 1m
    alert_rule_test:
      - alertname: WeftNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-server}
            exp_annotations: {summary: "No server leads, so writes and renewals fail."}

  - name: overload
    interval: 1m
    input_series:
      - {series: 'weft_mesh_convergence_seconds{instance="bad"}', values: 20x10}
      - {series: 'weft_mesh_convergence_seconds{instance="good"}', values: 1x8 20 20}
    alert_rule_test:
      - alertname: WeftServerOverloaded
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad lags, or is nearly full."}

  - name: services without an instance
    interval: 1m
    input_series:
      - {series: 'weft_mesh_passing_instances{destination="critical"}', values: 0x10}
      - {series: 'weft_mesh_passing_instances{destination="restarted"}', values: 1x8 0 0}
      - {series: 'weft_mesh_passing_instances{destination="crashed"}', values: 1 1 stale}
      - {series: 'weft_mesh_passing_instances{destination="retired"}', values: 1 1 stale}
      - {series: 'weft_errors_total{direction="outbound", destination="crashed", reason="no_instance"}', values: _ _ 1+60x8}
      - {series: 'weft_errors_total{direction="outbound", destination="restarted", reason="no_instance"}', values: 0x6 9x3}
    alert_rule_test:
      - alertname: WeftNoPassingInstance
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, destination: critical}
            exp_annotations: {summary: "No instance of critical passes its checks."}
      - alertname: WeftCallsFindNoInstance
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, destination: crashed}
            exp_annotations: {summary: "Calls to crashed fail, because it has no usable instance."}

  - name: machines
    interval: 1m
    input_series:
      - {series: 'weft_trouble{node="s1", instance="dc1/s1", part="disk", fault="hung"}', values: 1x10}
      - {series: 'weft_trouble{node="s1", instance="dc1/s1/web", part="disk", fault="hung"}', values: 1x10}
      - {series: 'weft_trouble{node="s1", instance="dc1/s1", part="replica", fault="behind"}', values: 1x10}
      - {series: 'weft_trouble{node="s2", part="disk", fault="slow"}', values: 1x10}
      - {series: 'weft_trouble{node="s2", part="replica", fault="behind"}', values: 1x10}
      - {series: 'weft_trouble{node="vm1", part="disk", fault="full"}', values: 1x10}
      - {series: 'weft_trouble{node="vm2", part="log", fault="hung"}', values: 1x10}
      - {series: 'weft_log_lines_dropped_total{node="vm3"}', values: 0+5x10}
      - {series: 'weft_log_lines_dropped_total{node="good"}', values: 0 7x9}
      - {series: 'weft_trouble{node="good", part="disk", fault="hung"}', values: _x10 1}
    alert_rule_test:
      - alertname: WeftDiskHung
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, node: s1}
            exp_annotations: {summary: "The disk of s1 hangs."}
      - alertname: WeftDiskFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, node: vm1}
            exp_annotations: {summary: "The disk of vm1 is full."}
      - alertname: WeftServerLagging
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, node: s2}
            exp_annotations: {summary: "The server s2 lags behind the cluster."}
      - alertname: WeftLogStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, node: vm2}
            exp_annotations: {summary: "A log on vm2 is stuck, so lines are lost."}
          - exp_labels: {severity: warning, node: vm3}
            exp_annotations: {summary: "A log on vm3 is stuck, so lines are lost."}
