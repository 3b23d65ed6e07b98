- name: Disable the service
  ansible.builtin.command: weft disable {{ item | quote }}
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"

# While a server runs the previous release, no machine has a list.
- name: Take the service off the machine's list
  ansible.builtin.command: weft machine remove {{ weft_node_name | quote }} {{ item | quote }} {{ weft_as_operator }}
  delegate_to: "{{ weft_server }}"
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"
