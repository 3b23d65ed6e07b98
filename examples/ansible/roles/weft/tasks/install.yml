# Installs the given version, newer or older. upgrade.yml then moves the running processes to it, in order.
- name: Look for apt
  ansible.builtin.stat: {path: /usr/bin/apt-get, get_checksum: false}
  register: weft_apt

- name: Install from the package
  when: weft_package is defined and weft_apt.stat.exists
  block:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ weft_package }}", dest: /var/cache/weft.deb, mode: "0644"}

    - name: Install the package
      ansible.builtin.command: apt-get install --yes --allow-downgrades -o DPkg::Lock::Timeout=300 /var/cache/weft.deb
      environment: {LC_ALL: C, WEFT_NO_RELOAD: "1"}
      register: weft_result
      changed_when: "'Setting up weft' in weft_result.stdout"

- name: Install from the archive
  when: weft_package is not defined or not weft_apt.stat.exists
  block:
    - name: Require the archive
      ansible.builtin.assert:
        that: weft_archive is defined
        fail_msg: set weft_archive, or on a machine with apt weft_package
        quiet: true

    - name: Copy the archive
      ansible.builtin.copy: {src: "{{ weft_archive }}", dest: /var/cache/weft.tgz, mode: "0644"}

    # The link moves last, so that a second run finishes an interrupted one.
    - name: Install the archive
      ansible.builtin.shell: |
        set -eu
        umask 022
        top=$(tar -tzf /var/cache/weft.tgz | head -n 1)
        top=${top%%/*}
        home=/opt/weft/versions/${top#weft-}
        if [ "$home/bin/weft" -ef /opt/weft/bin/weft ]; then echo unchanged; exit; fi
        if [ ! -d "$home" ]; then
          rm -rf /opt/weft/unpacked
          mkdir -p /opt/weft/unpacked /opt/weft/versions
          tar -xzf /var/cache/weft.tgz -C /opt/weft/unpacked --strip-components=1
          sync --file-system /opt/weft/unpacked
          mv /opt/weft/unpacked "$home"
        fi
        "$home/bin/weft" assets units /etc/systemd/system --force
        systemctl daemon-reload
        mkdir -p /opt/weft/bin
        ln -sf /opt/weft/bin/weft /usr/bin/weft # the PATH of sudo may lack /usr/local/bin
        ln -sf "$home/bin/weft" /opt/weft/bin/weft
      register: weft_result
      changed_when: "'unchanged' not in weft_result.stdout_lines"
