- hosts: localhost
  connection: local
  gather_facts: false
  vars:
    at: &at { host: 127.0.0.1, port: "{{ api_port }}", token: "{{ token }}", state: "{{ state }}" }
  tasks:
    - name: policy
      community.general.consul_policy: { <<: *at, name: keys, rules: 'key_prefix "" { policy = "read" }' }
    - name: policy with datacenters
      community.general.consul_policy: { <<: *at, name: far, rules: 'operator = "read"', valid_datacenters: [dc2] }
    - name: role
      community.general.consul_role:
        <<: *at
        name: orders
        policies: [{ name: keys }]
        service_identities: [{ service_name: orders }]
    - name: token
      community.general.consul_token:
        <<: *at
        accessor_id: 07a7de84-c9c7-448a-99cc-beaf682efd21
        policies: [{ name: keys }]
        roles: [{ name: orders }]
        expiration_ttl: 1h
    - name: auth method
      community.general.consul_auth_method:
        <<: *at
        name: idp
        type: jwt
        max_token_ttl: 30m30s
        config: { jwt_validation_pubkeys: ["{{ key }}"], bound_audiences: [weft], claim_mappings: { sub: name } }
    - name: binding rule
      community.general.consul_binding_rule: { <<: *at, name: all, auth_method: idp, bind_type: role, bind_name: orders }
    - name: key
      community.general.consul_kv: { <<: *at, key: greeting, value: hello }
