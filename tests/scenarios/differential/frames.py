"""AMQP frames as text. pika encodes and decodes them, and this module makes it keep the type of each table field.

The text omits fields that are false, zero or empty, but shows every property that is present. It hides only what
varies: generated names, the time of a death, the explanation in a reply text, and the order of a table.
"""

import re
import struct
from dataclasses import dataclass
from typing import Any

from pika import data, spec

pika_encode_value, pika_decode_value = data._encode_value, data._decode_value


@dataclass(frozen=True)
class Field:
    """A value in a table or an array, with the letter of its type. To send a field, give its encoding as the value."""

    kind: str
    value: Any


def encode_value(pieces: list[bytes], value: Any, depth: int) -> int:
    if not isinstance(value, Field):
        return pika_encode_value(pieces, value, depth)
    pieces.append(value.kind.encode() + value.value)
    return len(pieces[-1])


def decode_value(encoded: bytes, offset: int, depth: int) -> tuple[Field, int]:
    kind = chr(encoded[offset])
    value, end = pika_decode_value(encoded, offset, depth)
    # pika rounds floats to integers, and converts decimals and timestamps.
    return Field(kind, encoded[offset + 1:end].hex() if kind in "fdDT" else value), end


data._encode_value, data._decode_value = encode_value, decode_value


def raw_frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def show(value: Any) -> str:
    match value:
        case Field(kind="F" | "A"):
            return show(value.value)
        case Field():
            return f"{value.kind}:{show(value.value)}"
        case {"time": Field(kind="T"), "reason": _}:
            return show(value | {"time": "T:*"})
        case dict():
            return "{" + ", ".join(f"{name}={show(field)}" for name, field in sorted(value.items())) + "}"
        case list():
            return "[" + ", ".join(map(show, value)) + "]"
        case str() | bytes() if len(value) > 200:
            return f"<{len(value)} bytes>"
        case bytes():
            return repr(value)[1:]
    return re.sub(r"^(amq\.gen-|amq\.ctag-|amq\.rabbitmq\.reply-to\.).+", r"\1*", str(value))


def show_method(method: Any) -> str:
    fields = dict(vars(method))
    if "reply_text" in fields:
        fields["reply_text"] = fields["reply_text"].partition(" - ")[0]
    if isinstance(method, spec.Connection.Start):
        fields["server_properties"] = {"capabilities": method.server_properties["capabilities"]}
        fields["mechanisms"] = sorted(method.mechanisms.decode().split())
    shown = [name if value is True else f"{name}={show(value)}" for name, value in fields.items() if value]
    return " ".join([method.NAME, *shown])


def show_content(properties: spec.BasicProperties, body_frames: list[bytes]) -> str:
    present = [f"{name}={show(value)}" for name, value in vars(properties).items() if value is not None]
    return " ".join([*map(show, body_frames), *present])
