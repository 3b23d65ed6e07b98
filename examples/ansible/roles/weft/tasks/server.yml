# Only if every server answers that it is new. A rebuilt first server joins the others instead.
- name: Start a new cluster
  ansible.builtin.command: >-
    weft join --init {{ weft_addresses[inventory_hostname] | quote }}
    --datacenter {{ weft_datacenter | quote }} --node-name {{ weft_node_name | quote }}
  when: weft_new == groups.weft_servers
  changed_when: true

- name: Join as a new server
  when: inventory_hostname in weft_new and weft_new != groups.weft_servers
  block:
    - name: Create a join token
      ansible.builtin.command: weft join-token create --server {{ weft_as_operator }}
      delegate_to: "{{ weft_server }}"
      register: weft_token
      changed_when: true
      no_log: true

    - name: Use the token
      ansible.builtin.include_tasks: with_token.yml
      vars:
        command: weft join --as-server {{ weft_addresses[weft_server] | quote }} --node-name {{ weft_node_name | quote }}
        token: "{{ weft_token.stdout }}"

- name: Keep the server running in this cluster
  ansible.builtin.command: weft join --as-server {{ weft_addresses[weft_server] | quote }}
  when: inventory_hostname not in weft_new
  register: weft_result
  changed_when: "'unchanged' not in weft_result.stdout_lines"

- name: Read the server's settings
  ansible.builtin.slurp: {src: /etc/weft/server.toml}
  register: weft_file
  no_log: true

- name: Note the name under which the server has joined
  ansible.builtin.set_fact:
    weft_node: >-
      {{ weft_file.content | b64decode | regex_findall('(?m)^node_name *= *"(.+?)"') | first | default(weft_node_name) }}

- name: Write the intentions
  ansible.builtin.command: >-
    weft intention create --{{ item.action | default('allow') }} {{ weft_as_operator }}
    {{ item.source | quote }} {{ item.destination | quote }}
  loop: "{{ weft_intentions }}"
  when: inventory_hostname == ansible_play_hosts_all[-1]
  register: weft_result
  until: weft_result is success
  failed_when: weft_result.rc != 0 and '--accept' not in weft_result.stderr
  changed_when: weft_result.rc == 0 and 'unchanged' not in weft_result.stdout_lines

- name: Name the denies that stay in place of an allow
  ansible.builtin.debug: {msg: "{{ item }}"}
  loop: "{{ weft_result.results | selectattr('rc', 'defined') | selectattr('rc') | map(attribute='stderr') }}"
