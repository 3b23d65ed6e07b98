# Runs `command` with `token`. The log shows the command's error, but not the token.
- name: Run {{ command }}
  ansible.builtin.command:
    cmd: timeout --verbose 300 {{ command }} --token-file /dev/stdin
    stdin: "{{ token }}"
  register: weft_result
  changed_when: weft_result.rc == 0 and 'unchanged' not in weft_result.stdout_lines
  failed_when: false
  no_log: true

- name: Report a failure
  ansible.builtin.fail: {msg: "{{ weft_result.stderr or weft_result.msg }}"}
  when: weft_result.rc != 0
