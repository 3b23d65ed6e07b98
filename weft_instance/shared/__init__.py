"""A shared proxy: one process that runs the sidecars of several instances, each with its own systemd unit.

The process of `weft-service@` hands its instance over in `attach`, and then becomes `stand_in.sh`. In the
`proxy`, a `unit_link` is that instance's home. `protocol` has what they say to each other.
docs/design/shared-proxy.md has the reasons.
"""
