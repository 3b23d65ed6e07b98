"""The bounds of an instance's tags. Routers such as Traefik keep their whole configuration in them."""

from collections.abc import Sequence

import orjson

from weft.kernel.limits import TAGS_MAX

from ..errors import InvalidCommand
from . import limits
from .rules import refuse_unless

TAGS_BYTES_MAX = 256 * 1024
"""The size limit of an instance's tags as JSON. With its node and checks, the instance must fit 512 KiB."""

SHORT_TAGS_MAX = 64
SHORT_TAG_CHARS_MAX = limits.LABEL_BYTES_MAX
"""Tags beyond these bounds are long. An export that is too large for its peer leaves them out."""


def are_long_tags(tags: Sequence[str]) -> bool:
    return len(tags) > SHORT_TAGS_MAX or max(map(len, tags), default=0) > SHORT_TAG_CHARS_MAX


def drop_long_tags(tags: Sequence[str]) -> list[str]:
    """Returns only those tags that fit the bounds of short tags."""
    return [tag for tag in tags if len(tag) <= SHORT_TAG_CHARS_MAX][:SHORT_TAGS_MAX]


def json_size(tags: tuple[str, ...]) -> int:
    return len(orjson.dumps(tags))


def validate_tags(tags: tuple[str, ...]) -> None:
    if not are_long_tags(tags):
        return
    refuse_unless(len(tags) <= TAGS_MAX, f"Tags: more than {TAGS_MAX}")
    if (size := json_size(tags)) > TAGS_BYTES_MAX:
        raise InvalidCommand(f"Tags: have {size} bytes together; give at most {TAGS_BYTES_MAX}")
