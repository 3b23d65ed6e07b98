- name: Disable the service
  ansible.builtin.command: weft disable {{ item | quote }}
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"

- name: Read the machine's list
  ansible.builtin.command: weft machine list {{ weft_node | quote }} --format json {{ weft_as_operator }}
  delegate_to: "{{ weft_server }}"
  register: weft_list
  changed_when: false

- name: Take the service off the machine's list
  ansible.builtin.command: weft machine remove {{ weft_node | quote }} {{ item | quote }} {{ weft_as_operator }}
  delegate_to: "{{ weft_server }}"
  when: item in (weft_list.stdout | from_json)[0].Services
  changed_when: true
