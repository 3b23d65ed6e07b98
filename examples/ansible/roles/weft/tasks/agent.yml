- name: Ask whether the agent has joined
  ansible.builtin.stat: {path: /var/lib/weft-agent/membership.json, get_checksum: false}
  register: weft_membership

- name: Read the agent's membership
  ansible.builtin.slurp: {src: /var/lib/weft-agent/membership.json}
  when: weft_membership.stat.exists
  register: weft_file
  no_log: true

- name: Note the name under which the agent has joined, or will join
  ansible.builtin.set_fact:
    weft_node: "{{ (weft_file.content | b64decode | from_json).node if weft_membership.stat.exists else weft_node_name }}"

- name: Ask whether the agent was away for too long
  ansible.builtin.uri: {url: http://127.0.0.1:8500/v1/agent/membership, use_proxy: false}
  when: weft_membership.stat.exists
  register: weft_standing
  failed_when: false # `weft join` below starts an agent that is stopped

# The machine's only secret. A token for one node also admits a rebuilt machine, whose name the servers still know.
- name: Admit the agent for its services
  when: not weft_membership.stat.exists or weft_standing.json.State | default('') == 'expired'
  block:
    - name: Create a join token
      ansible.builtin.command: >-
        weft join-token create --node {{ weft_node | quote }} {{ weft_as_operator }}
        {% for name in weft_services %} --service {{ name | quote }}{% endfor %}
      delegate_to: "{{ weft_server }}"
      register: weft_token
      changed_when: true
      no_log: true

    - name: Use the token
      ansible.builtin.include_tasks: with_token.yml
      vars:
        command: weft join {{ weft_addresses[weft_server] | quote }} --node-name {{ weft_node | quote }}
        token: "{{ weft_token.stdout }}"

- name: Give the agent all servers
  ansible.builtin.command: timeout --verbose 300 weft join {{ weft_addresses.values() | map('quote') | join(' ') }}
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"
