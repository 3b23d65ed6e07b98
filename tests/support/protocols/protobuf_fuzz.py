"""Sets random fields of a protobuf message to random values."""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from hypothesis import strategies as st

from tests.support.data_plane import resources as make

TEXTS = st.one_of(
    st.text(max_size=20),
    st.sampled_from(["", "*", "127.0.0.1", "::1", "orders", "web", "/run/x", "a/b/c", make.spiffe_id("web")]),
)
VALUES: dict[int, st.SearchStrategy[Any]] = {
    FieldDescriptor.TYPE_STRING: TEXTS,
    FieldDescriptor.TYPE_BYTES: st.binary(max_size=40),
    FieldDescriptor.TYPE_BOOL: st.booleans(),
    FieldDescriptor.TYPE_UINT32: st.one_of(st.integers(0, 2**32 - 1), st.integers(0, 10)),
    FieldDescriptor.TYPE_FIXED32: st.integers(0, 2**32 - 1),
    FieldDescriptor.TYPE_INT32: st.integers(-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_DOUBLE: st.floats(),
    FieldDescriptor.TYPE_UINT64: st.integers(0, 2**64 - 1),
    FieldDescriptor.TYPE_INT64: st.integers(-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_ENUM: st.integers(-1, 5),
}


def scramble(draw: st.DrawFn, message: Message) -> None:
    """Sets up to two fields of this message, or of one inside it, to something else."""
    fields: list[Any] = list(message.DESCRIPTOR.fields)
    for field in draw(st.lists(st.sampled_from(fields), max_size=2)):
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            is_map = field.message_type.GetOptions().map_entry
            if is_map and field.message_type.fields_by_name["value"].message_type:
                scramble(draw, getattr(message, field.name)[draw(TEXTS)])
            elif is_map:
                getattr(message, field.name)[draw(TEXTS)] = draw(TEXTS)
            elif field.is_repeated:
                items = getattr(message, field.name)
                scramble(draw, draw(st.sampled_from(list(items))) if items else items.add())
            else:
                scramble(draw, getattr(message, field.name))
        elif field.is_repeated:
            getattr(message, field.name).extend(draw(st.lists(VALUES[field.type], max_size=2)))
        else:
            setattr(message, field.name, draw(VALUES[field.type]))
