"""Graphs in the ONNX format, written field by field: importing the onnx package takes longer than many a job.

A message of protocol buffers is a sequence of fields: a number with the type of the value, then the value. Numbers of
fields and types are those of ``onnx.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from executors.workloads.games.base import Array

IR_VERSION, OPERATORS = 9, 18
_VARINT, _BYTES = 0, 2
_INT, _INTS = 2, 7  # AttributeProto.AttributeType
FLOAT32, INT64 = 1, 7  # TensorProto.DataType
_NUMBERS = {"float32": FLOAT32, "int64": INT64}

Value = int | str | bytes
#: the size of each axis, or a name for a size that varies
Shape = Sequence[int | str]


class Graph:
    """Operators in the order of their results, each named after its place."""

    def __init__(self) -> None:
        self._nodes: list[bytes] = []
        self._constants: list[bytes] = []

    def constant(self, value: Array) -> str:
        """Return the name of a value that is part of the graph."""
        name = f"constant{len(self._constants)}"
        kept = np.ascontiguousarray(value)
        sizes = [(1, size) for size in kept.shape]
        self._constants.append(_message(*sizes, (2, _NUMBERS[kept.dtype.name]), (8, name), (9, kept.tobytes())))
        return name

    def add(self, operator: str, *inputs: str | Array, result: str = "", **attributes: int | Sequence[int]) -> str:
        """Return the name of an operator's result; an input is such a name, or a constant."""
        name = result or f"node{len(self._nodes)}"
        names = [(1, one if isinstance(one, str) else self.constant(one)) for one in inputs]
        given = [(5, _attribute(key, value)) for key, value in attributes.items()]
        self._nodes.append(_message(*names, (2, name), (4, operator), *given))
        return name

    def shaped(self, value: str, *shape: int) -> str:
        """Return the name of a value with these first axes, and one more for the rest."""
        return self.add("Reshape", value, np.array([*shape, -1]))

    def split(self, value: str, count: int) -> list[str]:
        """Return the names of ``count`` equal parts of a value, along its first axis."""
        names = [f"node{len(self._nodes)}.{n}" for n in range(count)]
        results = [(2, name) for name in names]
        self._nodes.append(_message((1, value), *results, (4, "Split"), (5, _attribute("num_outputs", count))))
        return names

    def encode(
        self, inputs: Mapping[str, str], outputs: Sequence[str], shapes: Mapping[str, Shape] | None = None
    ) -> bytes:
        """Return the bytes of a model. ``inputs`` maps names to number types; outputs with a shape are float32.

        The format requires a shape for each input and output. ONNX Runtime infers those that ``shapes`` lacks.
        """
        shapes = shapes or {}
        graph = _message(
            *((1, node) for node in self._nodes),
            (2, "graph"),
            *((5, constant) for constant in self._constants),
            *((11, _value_info(name, _NUMBERS[kind], shapes.get(name))) for name, kind in inputs.items()),
            *(
                (12, _value_info(name, FLOAT32, shapes[name]) if name in shapes else _message((1, name)))
                for name in outputs
            ),
        )
        return _message((1, IR_VERSION), (7, graph), (8, _message((2, OPERATORS))))


def _value_info(name: str, number_type: int, shape: Shape | None) -> bytes:
    """Encode a ValueInfoProto."""
    tensor_type = _message((1, number_type))
    if shape is not None:
        axes = [(1, _message((1 if isinstance(size, int) else 2, size))) for size in shape]
        tensor_type += _message((2, _message(*axes)))
    return _message((1, name), (2, _message((1, tensor_type))))


def _attribute(name: str, value: int | Sequence[int]) -> bytes:
    if isinstance(value, int):
        return _message((1, name), (3, value), (20, _INT))
    return _message((1, name), *((8, one) for one in value), (20, _INTS))


def _message(*fields: tuple[int, Value]) -> bytes:
    return b"".join(part for number, value in fields for part in _field(number, value))


def _field(number: int, value: Value) -> Iterator[bytes]:
    if isinstance(value, int):
        yield _varint(number << 3 | _VARINT)
        yield _varint(value % (1 << 64))
    else:
        content = value.encode() if isinstance(value, str) else value
        yield _varint(number << 3 | _BYTES)
        yield _varint(len(content))
        yield content


def _varint(value: int) -> bytes:
    found = bytearray()
    while value > 127:
        found.append(value & 127 | 128)
        value >>= 7
    return bytes([*found, value])
