"""Grows a key of any type to a size, with contents that a seed varies."""

import dataclasses
import itertools
import random
from collections.abc import Callable, Iterable, Iterator

Words = tuple[bytes | str | int | float, ...]

# Each size is drawn from one of these. Most are next to a change of encoding.
SIZES = {"small": (3, 8, 20, 60), "medium": (120, 135, 500, 600, 1100), "large": (10_000, 17_000, 30_000)}
NAME_BYTES = (8, 16, 40, 70)
ELEMENTS_PER_COMMAND = 500


@dataclasses.dataclass(frozen=True)
class Shape:
    elements: int
    name_bytes: int
    has_fractions: bool

    @classmethod
    def draw(cls, draws: random.Random, size: str) -> "Shape":
        return cls(draws.choice(SIZES[size]), draws.choice(NAME_BYTES), draws.random() < 0.5)

    def __str__(self) -> str:
        return f"{self.elements} of {self.name_bytes} B" + ", fractions" * self.has_fractions

    def names(self) -> list[str]:
        return [f"{number * 7919 % self.elements}:".ljust(self.name_bytes, "m") for number in range(self.elements)]

    def numbers(self) -> list[float]:
        return [number + (number % 7 / 7 if self.has_fractions else 0) for number in range(self.elements)]


def _batched(head: Words, elements: Iterable[Words]) -> Iterator[Words]:
    elements = iter(elements)
    while batch := list(itertools.islice(elements, ELEMENTS_PER_COMMAND)):
        yield (*head, *itertools.chain.from_iterable(batch))


def _adding(command: str) -> Callable[[bytes, Shape], Iterable[Words]]:
    return lambda key, shape: _batched((command, key), zip(shape.names()))


def _json(key: bytes, shape: Shape) -> Iterable[Words]:
    pairs = zip(shape.names(), shape.numbers(), strict=True)
    return [("JSON.SET", key, "$.filler", "{" + ",".join(f'"{name}":{number}' for name, number in pairs) + "}")]


# By the reply to TYPE. Strings are missing, because their commands depend on the content.
FILLERS: dict[bytes, Callable[[bytes, Shape], Iterable[Words]]] = {
    b"list": _adding("RPUSH"),
    b"set": _adding("SADD"),
    b"array": _adding("ARINSERT"),
    b"MBbloom--": _adding("BF.MADD"),
    b"TopK-TYPE": _adding("TOPK.ADD"),
    b"hash": lambda key, shape: _batched(("HSET", key), zip(shape.names(), shape.numbers(), strict=True)),
    b"zset": lambda key, shape: _batched(("ZADD", key), zip(shape.numbers(), shape.names(), strict=True)),
    b"stream": lambda key, shape: (("XADD", key, "*", "name", name) for name in shape.names()),
    b"TDIS-TYPE": lambda key, shape: _batched(("TDIGEST.ADD", key), zip(shape.numbers())),
    b"TSDB-TYPE": lambda key, shape: _batched(
        ("TS.MADD",), ((key, 100_000 + 1000 * at, number) for at, number in enumerate(shape.numbers()))),
    b"ReJSON-RL": _json,
}
