"""Translates between HTTP/1.1 (RFC 9112) and the switch's HTTP/2 streams. Sans-IO.

Start with `reader`, which splits bytes into heads and bodies. `decoder` turns a head into a Block, and
`encoder` does the reverse. llhttp (through httptools) parses heads. `strict` refuses messages that another
parser could read differently. `lenient` repairs irregular responses that have only one reading.
"""
