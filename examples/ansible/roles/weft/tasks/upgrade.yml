- &healthy
  name: Wait until all servers are healthy
  ansible.builtin.command: weft operator autopilot state --format json {{ weft_as_operator }}
  when: item == 'weft-server'
  register: weft_result
  until: weft_result.rc == 0 and (weft_result.stdout | from_json).Healthy
  retries: 60
  delay: 2
  changed_when: false

- name: Restart {{ item }}
  ansible.builtin.systemd:
    name: "{{ item }}.service"
    state: "{{ 'reloaded' if item.startswith('weft-sidecar@') else 'restarted' }}"

- *healthy

- name: Wait until the service passes its checks
  when: item.startswith('weft-service@')
  block:
    - name: Read the service's token
      ansible.builtin.slurp: {src: "/etc/weft/services/{{ item.split('@')[1] }}.token"}
      register: weft_token
      no_log: true

    - name: Wait for the checks of {{ item }}
      ansible.builtin.uri:
        url: http://127.0.0.1:8500/v1/agent/health/service/name/{{ item.split('@')[1] }}-sidecar-proxy
        headers: {X-Consul-Token: "{{ weft_token.content | b64decode | trim }}"}
        use_proxy: false
      register: weft_result
      until: weft_result is success
      retries: 60
      delay: 1
      no_log: true
