# Sets up, changes or upgrades a cluster, one machine at a time. See docs/operating/automation.md.
- name: Servers
  hosts: weft_servers
  become: true
  gather_facts: false
  serial: 1
  roles: [weft]

- name: Machines with services
  hosts: weft_agents:!weft_servers
  become: true
  gather_facts: false
  serial: 1
  roles: [weft]
