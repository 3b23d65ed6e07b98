all:
  vars: {ansible_user: root} # or a user with sudo

weft_servers:
  hosts:
    s1: {ansible_host: 10.0.0.1}
    s2: {ansible_host: 10.0.0.2}
    s3: {ansible_host: 10.0.0.3}
  vars:
    weft_datacenter: east # the cluster's permanent name; give each cluster its own
    weft_intentions:
      - {source: web, destination: orders}

weft_agents:
  hosts:
    vm1:
      ansible_host: 10.0.0.4
      weft_services:
        orders: --port 9001 --unit orders.service
    vm2:
      ansible_host: 10.0.0.5
      weft_services:
        web: --upstream orders=9002 --unit web.service
