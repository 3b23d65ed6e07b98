#cloud-config
# A VM of an autoscaling group joins a cluster and enables one service.
# Replace the words in capitals: see docs/operating/automation.md.
write_files:
  - {path: /run/weft-setup/join, permissions: "0600", content: JOIN_TOKEN}
runcmd:
  - |
    set -e
    curl --fail --silent --show-error --location --retry 10 --retry-connrefused --output /var/cache/weft.deb 'PACKAGE_URL'
    echo 'PACKAGE_SHA256  /var/cache/weft.deb' | sha256sum --check
    apt-get install --yes -o DPkg::Lock::Timeout=300 /var/cache/weft.deb
    weft join SERVERS --ephemeral --token-file /run/weft-setup/join
    weft enable web --upstream orders=9002
    rm -r /run/weft-setup
