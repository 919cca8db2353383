"""A minimal ONNX graph encoder. It avoids importing the onnx package, which takes longer than many jobs run.

A protobuf message is a sequence of fields, each encoded as a tag (field number and wire type) followed by the value.
Field numbers and type codes come from ``onnx.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from executors.protobuf import VARINT, encode_bytes_field, encode_field, encode_varint, iter_fields
from executors.workloads.games.base import Array

IR_VERSION, OPERATORS = 9, 18
_INT, _INTS = 2, 7  # AttributeProto.AttributeType
FLOAT32, INT64 = 1, 7  # TensorProto.DataType
_DATA_TYPES = {"float32": FLOAT32, "int64": INT64}

Value = int | str | bytes
#: A tensor shape: the size of each axis, or a name for an axis of variable size.
Shape = Sequence[int | str]


class Graph:
    """Builds an ONNX graph. Operators are stored in the order they are added, and are named by index by default.

    ``prefix`` keeps these names apart from those of an included model.
    """

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self._nodes: list[bytes] = []
        self._constants: list[bytes] = []

    def constant(self, value: Array) -> str:
        """Add a constant tensor to the graph and return its name."""
        name = f"{self._prefix}constant{len(self._constants)}"
        array = np.ascontiguousarray(value)
        sizes = [(1, size) for size in array.shape]
        self._constants.append(
            _encode_message(*sizes, (2, _DATA_TYPES[array.dtype.name]), (8, name), (9, array.tobytes()))
        )
        return name

    def add(self, operator: str, *inputs: str | Array, result: str = "", **attributes: int | Sequence[int]) -> str:
        """Add an operator and return the name of its output. Each input is a tensor name or a constant array."""
        name = result or f"{self._prefix}node{len(self._nodes)}"
        input_fields = [(1, operand if isinstance(operand, str) else self.constant(operand)) for operand in inputs]
        attribute_fields = [(5, _encode_attribute(key, value)) for key, value in attributes.items()]
        self._nodes.append(_encode_message(*input_fields, (2, name), (4, operator), *attribute_fields))
        return name

    def shaped(self, value: str, *shape: int) -> str:
        """Reshape a tensor to the given leading axes plus one inferred axis, and return the result's name."""
        return self.add("Reshape", value, np.array([*shape, -1]))

    def split(self, value: str, count: int) -> list[str]:
        """Split a tensor into ``count`` equal parts along its first axis and return their names."""
        names = [f"{self._prefix}node{len(self._nodes)}.{n}" for n in range(count)]
        results = [(2, name) for name in names]
        self._nodes.append(
            _encode_message((1, value), *results, (4, "Split"), (5, _encode_attribute("num_outputs", count)))
        )
        return names

    def include(self, model: bytes) -> None:
        """Add the operators and constants of a valid ONNX model, whose inputs must already exist in this graph."""
        for graph in _read_fields(model, 7):
            self._nodes += _read_fields(graph, 1)
            self._constants += _read_fields(graph, 5)

    def encode(
        self,
        inputs: Mapping[str, str],
        outputs: Sequence[str],
        shapes: Mapping[str, Shape],
        metadata: Mapping[str, str] | None = None,
    ) -> bytes:
        """Serialize the graph as an ONNX model. ``inputs`` maps names to data types; outputs are float32.

        ``shapes`` has the shape of each input and output.
        """
        graph = _encode_message(
            *((1, node) for node in self._nodes),
            (2, "graph"),
            *((5, constant) for constant in self._constants),
            *((11, _encode_value_info(name, _DATA_TYPES[kind], shapes[name])) for name, kind in inputs.items()),
            *((12, _encode_value_info(name, FLOAT32, shapes[name])) for name in outputs),
        )
        properties = [(14, _encode_message((1, key), (2, value))) for key, value in (metadata or {}).items()]
        return _encode_message((1, IR_VERSION), (7, graph), (8, _encode_message((2, OPERATORS))), *properties)


def _read_fields(message: bytes, number: int) -> Iterator[bytes]:
    """Yield each value of a field that holds messages."""
    return (content for field_number, content in iter_fields(message) if field_number == number)


def _encode_value_info(name: str, number_type: int, shape: Shape) -> bytes:
    """Encode a ValueInfoProto."""
    axes = [(1, _encode_message((1 if isinstance(size, int) else 2, size))) for size in shape]
    tensor_type = _encode_message((1, number_type), (2, _encode_message(*axes)))
    return _encode_message((1, name), (2, _encode_message((1, tensor_type))))


def _encode_attribute(name: str, value: int | Sequence[int]) -> bytes:
    if isinstance(value, int):
        return _encode_message((1, name), (3, value), (20, _INT))
    return _encode_message((1, name), *((8, element) for element in value), (20, _INTS))


def _encode_message(*fields: tuple[int, Value]) -> bytes:
    return b"".join(_encode_field(number, value) for number, value in fields)


def _encode_field(number: int, value: Value) -> bytes:
    if isinstance(value, int):
        return encode_field(number, VARINT, encode_varint(value % (1 << 64)))
    return encode_bytes_field(number, value.encode() if isinstance(value, str) else value)
