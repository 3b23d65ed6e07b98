# docs/operating/automation.md explains the variables.
weft_services: {}
weft_disabled_services: []
weft_intentions: []
weft_datacenter: dc1
weft_node_name: "{{ inventory_hostname }}"
weft_restart_proxies: true
weft_keys: /var/lib/weft-server/keys
weft_as_operator: --token-file {{ weft_keys }}/management.token
