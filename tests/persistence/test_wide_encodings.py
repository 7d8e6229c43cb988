"""Listpacks whose elements have wider headers than needed load correctly or are refused."""

import struct

from support.resp import Connection, Error


def listpack(*elements):
    body = b"".join(element + bytes([len(element)]) for element in elements)
    packed = struct.pack("<IH", len(body) + 7, len(elements)) + body + b"\xff"
    return bytes([len(packed)]) + packed


def payload(value):
    data, crc = value + b"\x0a\x00", 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x95AC9329AC4BC9B5 * (crc & 1)
    return data + struct.pack("<Q", crc)


def test_list_elements_keep_their_bytes(start_node):
    client = Connection(start_node("--list-max-listpack-size", "2").port)
    node = b"\x02" + listpack(b"\xe0\x03abc", b"\x83def")
    client.call("RESTORE", "list", 0, payload(b"\x12\x02" + node * 2))
    assert client.call("LRANGE", "list", 0, -1) == [b"abc", b"def"] * 2


def test_wide_stream_flags_are_refused(start_node):
    client = Connection(start_node().port)
    for flags, is_refused in [(b"\x02", False), (b"\xf1\x02\x00", True)]:
        block = listpack(b"\x01", b"\x00", b"\x01", b"\x81f", b"\x00", flags, b"\x00", b"\x00", b"\x81v", b"\x04")
        value = b"\x0f\x01\x10" + struct.pack(">QQ", 1, 0) + block + b"\x01\x01\x00\x00"
        assert isinstance(client.call("RESTORE", "stream", 0, payload(value), "REPLACE"), Error) == is_refused
