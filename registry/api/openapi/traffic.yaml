title: Traffic
about: What the sidecars measure and do, canaries, and fault injection.
