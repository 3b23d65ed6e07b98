- name: Install Weft
  ansible.builtin.import_tasks: install.yml

- name: Ask each server for its state
  ansible.builtin.shell: |
    if [ ! -e {{ weft_keys }}/management.token ]; then echo new
    elif systemctl is-active --quiet weft-server; then echo running
    else echo stopped; fi
  delegate_to: "{{ item }}"
  loop: "{{ groups.weft_servers }}"
  ignore_unreachable: true
  check_mode: false
  changed_when: false
  register: weft_result

- name: Note the states and addresses of the servers
  ansible.builtin.set_fact:
    weft_new: "{{ answers | selectattr('stdout', 'eq', 'new') | map(attribute='item') }}"
    weft_server: "{{ answers | selectattr('stdout', 'eq', 'running') | map(attribute='item') | first | default(groups.weft_servers[0]) }}"
    weft_addresses: >-
      {{ weft_addresses | default({})
      | combine({item: hostvars[item].weft_address | default(hostvars[item].ansible_host) | default(item)}) }}
  loop: "{{ groups.weft_servers }}"
  vars:
    answers: "{{ weft_result.results | selectattr('stdout', 'defined') }}"

- name: Join the cluster
  ansible.builtin.include_tasks: "{{ 'server' if 'weft_servers' in group_names else 'agent' }}.yml"
  when: not ansible_check_mode

# Asking the processes lets a second run finish an interrupted upgrade.
- name: Find the units that run another version
  ansible.builtin.shell: |
    installed=$(readlink -f /opt/weft/bin/weft)
    for pattern in weft-server.service weft-agent.service {{ proxies if weft_restart_proxies | bool else '' }}; do
      systemctl list-units --plain --no-legend --state=running "$pattern" | while read -r unit _; do
        grep -qF "${installed%/*}/" "/proc/$(systemctl show --value -p MainPID "$unit")/cmdline" || echo "${unit%.service}"
      done
    done
  vars:
    proxies: "'weft-service@*' 'weft-sidecar@*' 'weft-gateway@*' 'weft-redirect@*'"
  changed_when: false
  register: weft_outdated

- name: Upgrade those units
  ansible.builtin.include_tasks: upgrade.yml
  loop: "{{ weft_outdated.stdout_lines | default([]) }}"

- name: Disable services
  ansible.builtin.include_tasks: disabled.yml
  loop: "{{ weft_disabled_services }}"
  when: not ansible_check_mode

- name: Enable services
  ansible.builtin.include_tasks: service.yml
  loop: "{{ weft_services | dict2items }}"
  when: not ansible_check_mode
