- name: Ask whether the service is new here
  ansible.builtin.stat: {path: "/etc/weft/services/{{ item.key }}.env", get_checksum: false}
  register: weft_stored

# A service that has an ACL token keeps it, and stays off the list.
- name: Let the machine run the service
  ansible.builtin.command: weft machine add {{ weft_node | quote }} {{ item.key | quote }} {{ weft_as_operator }}
  delegate_to: "{{ weft_server }}"
  when: not weft_stored.stat.exists
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"

- name: Enable the service
  ansible.builtin.command: timeout --verbose 300 weft enable {{ item.key | quote }} {{ item.value or '' }}
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"
