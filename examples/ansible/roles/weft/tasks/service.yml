- name: Ask whether the service has a token
  ansible.builtin.stat: {path: "/etc/weft/services/{{ item.key }}.token", get_checksum: false}
  register: weft_stored

# The management token never leaves the servers.
- name: Create a token with the service's identity
  ansible.builtin.command: >-
    weft acl token create --service-identity {{ item.key | quote }} --format json {{ weft_as_operator }}
    --description {{ (item.key ~ ' on ' ~ weft_node_name) | quote }}
  delegate_to: "{{ weft_server }}"
  when: not weft_stored.stat.exists
  register: weft_token
  changed_when: true
  no_log: true

- name: Enable the service
  ansible.builtin.include_tasks: with_token.yml
  vars:
    command: weft enable {{ item.key | quote }} {{ item.value or '' }}
    token: "{{ '' if weft_stored.stat.exists else (weft_token.stdout | from_json).SecretID }}"
