"""Seeded changes of a parser's seeds. As a program, this prints what the parser makes of each."""

import random
import sys

from tests.fuzz import target

COUNT = 2000
PIECES = (b"\r\n", b"\n", b" ", b"\t", b"0", b"f" * 16, b"\xff" * 4, b"\x7f", b"\0", b"", b":", b",")


def mutants(seeds):
    draw = random.Random(0)
    for _ in range(COUNT):
        data = bytearray(draw.choice(seeds))
        for _ in range(draw.randint(1, 2)):
            at, line = draw.randrange(len(data)), draw.choice(draw.choice(seeds).splitlines(keepends=True))
            put = draw.choice(
                (draw.randbytes(1), bytes([data[at] ^ 1 << draw.randrange(8)]), draw.choice(PIECES), line)
            )
            if put is line:
                at = data.rfind(b"\n", 0, at) + 1
            data[at : at + (0 if put is line else draw.choice((0, 1, len(put))))] = put
        yield bytes(data)


def results(parser):
    module = target(parser)
    return [repr((it, module.check(it))) for it in mutants(module.SEEDS)]


if __name__ == "__main__":
    print(*results(sys.argv[1]), sep="\n")
