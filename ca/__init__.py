"""The certificate authority: certificates, the rotation of roots, and the sealing of keys. Sans-IO.

Begin with `authority.py`. Time, serial numbers and keys are arguments. Only `provider.py` and
`operator_key.py` read and write key files.
"""
