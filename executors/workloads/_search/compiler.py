"""Compiles the kernels with Numba, and writes one object file to stdout. `machine_code` runs this program."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

import llvmlite.binding as llvm
import numba
from numba.extending import register_jitable

from executors.workloads._search.machine_code import KERNEL_MODULES, create_target_machine, list_parameters

#: Without reference counts and checks for a division by zero, the code needs no part of Numba at run time.
_OPTIONS = {"_nrt": False, "error_model": "numpy"}
#: An entry point releases its arrays, which never runs a destructor because NumPy owns their memory.
_UNUSED_DESTRUCTOR = "define void @NRT_MemInfo_call_dtor(ptr %info) { ret void }"


def _compile_entry_point(kernel: Callable[..., int]) -> llvm.ModuleRef:
    """Return a C function with the kernel's name. It takes each array as an address, followed by its dimensions."""
    types: dict[str, Any] = {}
    arguments = []
    for parameter in list_parameters(kernel):
        if parameter.dtype is None:
            types[parameter.name] = numba.int64
            arguments.append(parameter.name)
            continue
        dimensions = [f"{parameter.name}_{axis}" for axis in range(parameter.dimensions)]
        types[parameter.name] = numba.types.CPointer(numba.from_dtype(parameter.dtype))
        types |= dict.fromkeys(dimensions, numba.int64)
        arguments.append(f"carray({parameter.name}, ({', '.join(dimensions)},))")
    # Numba cannot loop over arguments of different types, so the wrapper is generated as text.
    source = f"lambda {', '.join(types)}: kernel({', '.join(arguments)})"
    wrapper = eval(source, {"__name__": __name__, "kernel": kernel, "carray": numba.carray})  # noqa: S307
    entry_point = numba.cfunc(numba.int64(*types.values()))(wrapper)
    module = llvm.parse_assembly(entry_point.inspect_llvm())
    for function in module.functions:
        if function.name == entry_point.native_name:
            function.name = kernel.__name__
        elif not function.is_declaration:
            function.linkage = llvm.Linkage.internal
    return module


def _compile_kernels() -> bytes:
    functions = [
        function
        for module in KERNEL_MODULES
        for function in vars(module).values()
        if inspect.isfunction(function) and function.__module__ == module.__name__
    ]
    for function in functions:
        register_jitable(no_cfunc_wrapper=True, **_OPTIONS)(function)
    program, *others = (_compile_entry_point(function) for function in functions if function.__name__[0] != "_")
    for module in (*others, llvm.parse_assembly(_UNUSED_DESTRUCTOR)):
        program.link_in(module)
    machine = create_target_machine()
    passes = llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options(speed_level=2))
    passes.getModulePassManager().run(program, passes)
    # LLVM would abort any process that loads code with an unknown symbol.
    symbols = [value.name for value in (*program.functions, *program.global_variables) if value.is_declaration]
    if external_symbols := [name for name in symbols if not name.startswith("llvm.")]:
        sys.exit(f"the code from Numba {numba.__version__} needs {', '.join(external_symbols)}")
    code: bytes = machine.emit_object(program)
    return code


if __name__ == "__main__":
    sys.stdout.buffer.write(_compile_kernels())
