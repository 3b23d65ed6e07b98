- name: Ask whether the agent has joined
  ansible.builtin.stat: {path: /var/lib/weft-agent/membership.json, get_checksum: false}
  register: weft_membership

# A token for one node also admits a rebuilt machine, whose name the servers still know.
- name: Join as a new agent
  when: not weft_membership.stat.exists
  block:
    - name: Create a join token
      ansible.builtin.command: weft join-token create --node {{ weft_node_name | quote }} {{ weft_as_operator }}
      delegate_to: "{{ weft_server }}"
      register: weft_token
      changed_when: true
      no_log: true

    - name: Use the token
      ansible.builtin.include_tasks: with_token.yml
      vars:
        command: weft join {{ weft_addresses[weft_server] | quote }} --node-name {{ weft_node_name | quote }}
        token: "{{ weft_token.stdout }}"

- name: Read the reusable join token, with which an agent returns after a long absence
  ansible.builtin.slurp: {src: "{{ weft_keys }}/agents.join"}
  delegate_to: "{{ weft_server }}"
  register: weft_token
  no_log: true

- name: Give the agent all servers and that token
  ansible.builtin.include_tasks: with_token.yml
  vars:
    command: weft join {{ weft_addresses.values() | map('quote') | join(' ') }}
    token: "{{ weft_token.content | b64decode }}"
