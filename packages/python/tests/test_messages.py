"""Compares the generated codecs with Google's protobuf."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from fake_node import messages

from jeton._wire import messages as own
from jeton._wire.codec import Message, WireError, fields, varint

NAMES = {
    re.sub(r"^(jeton\.(admin\.)?v1|google\.rpc)\.|\.", "", name): message_class
    for name, message_class in messages().items()
    if name.startswith(("jeton.v1.", "jeton.admin.", "google.rpc."))
}
NAMES["BadRequestFieldViolation"] = messages()["google.rpc.BadRequest"].FieldViolation
CLASSES = [
    item
    for item in vars(own).values()
    if isinstance(item, type) and issubclass(item, Message) and item is not Message
]


def fill(message: Any, source: random.Random, depth: int = 0) -> Any:
    """Fills a random subset of a message's fields with random values."""
    for field in message.DESCRIPTOR.fields:
        if source.random() < 0.3 or (depth > 3 and field.message_type is not None):
            continue
        is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
        value = getattr(message, field.name)
        if is_map:
            value.update({f"n{source.randrange(9)}": "ü" * source.randrange(80) for _ in "ab"})
        elif field.is_repeated if hasattr(field, "is_repeated") else field.label == 3:
            for _ in range(source.randrange(4)):
                if field.message_type is not None:
                    fill(value.add(), source, depth + 1)
                else:
                    value.append(scalar(field, source))
        elif field.message_type is not None:
            value.SetInParent()
            fill(value, source, depth + 1)
        else:
            setattr(message, field.name, scalar(field, source))
    return message


def scalar(field: Any, source: random.Random) -> Any:
    if field.enum_type is not None:
        return source.choice(field.enum_type.values).number
    bits = source.choice([0, 3, 7, 14, 31])
    return {
        field.TYPE_STRING: "世" * source.randrange(100),
        field.TYPE_BYTES: source.randbytes(source.randrange(300)),
        field.TYPE_BOOL: source.random() < 0.5,
        field.TYPE_UINT64: source.getrandbits(source.choice([0, 7, 14, 64])),
        field.TYPE_INT64: source.getrandbits(bits) - 5,
        field.TYPE_SINT64: source.getrandbits(bits) - 5,
    }.get(field.type, source.getrandbits(bits))


@pytest.mark.parametrize("message_class", CLASSES, ids=lambda message_class: message_class.__name__)
def test_codec_matches_google_protobuf(message_class: type[Message]) -> None:
    reference_class = NAMES.get(message_class.__name__)
    if reference_class is None:
        assert message_class.__name__ in ("Any", "Duration")
        return

    source = random.Random(message_class.__name__)
    for _ in range(20):
        message = fill(reference_class(), source)
        expected = convert(message)
        if "encode" in vars(message_class):
            assert reference_class.FromString(expected.encode()) == message
        if hasattr(message_class, "decode"):
            assert as_plain(message_class.decode(message.SerializeToString())) == as_plain(expected)


def convert(value: Any) -> Any:
    """Copies a value of Google's protobuf into the generated classes, without encoding it."""
    if isinstance(value, int):
        return value % (1 << 64)
    if isinstance(value, str | bytes):
        return value
    if isinstance(value, Mapping):
        return dict(value)
    if not hasattr(value, "DESCRIPTOR"):
        return [convert(item) for item in value]

    message = getattr(own, re.sub(r"^[a-z0-9.]+|\.", "", value.DESCRIPTOR.full_name))()
    present = {field.name: item for field, item in value.ListFields()}
    for slot in message.__slots__:
        if (name := slot.rstrip("_")) in present:
            setattr(message, slot, convert(present[name]))
    return message


def as_plain(value: Any) -> Any:
    """Converts generated messages to dictionaries, which can be compared."""
    if isinstance(value, Message):
        return {slot: as_plain(getattr(value, slot)) for slot in value.__slots__}
    return [as_plain(item) for item in value] if isinstance(value, list) else value


def test_every_pipeline_operation_is_generated() -> None:
    operations = messages()["jeton.v1.Operation"].DESCRIPTOR.oneofs_by_name["request"].fields
    for field in operations:
        operation = getattr(own, field.name.upper())
        assert operation.key == varint(field.number << 3 | 2)
        request = field.message_type.fields_by_name
        assert operation.named == ("request" in request), field.name


@pytest.mark.parametrize(
    "data", [b"\x0a", b"\x0a\x05ab", b"\x08\x80", b"\x0b", b"\x08" + b"\xff" * 11]
)
def test_malformed_message_raises_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        fields(data)


def test_unknown_enum_value_decodes_as_unspecified() -> None:
    assert own.Refusal.decode(b"\x08\x63").code is own.RefusalCode.UNSPECIFIED


def test_generated_protobuf_code_is_up_to_date() -> None:
    script = Path(__file__).parent.parent / "generate"
    subprocess.run([sys.executable, str(script), "--check"], check=True)
