"""The script that runs `shim`. Python compiles a script at every start, but caches the modules that it imports.

Starting Python is most of the cost of a short job, so the shim's modules avoid every slow import, such as `json`, `re`,
`enum` and `ctypes`.
"""

import os
import sys

if __name__ == "__main__":
    # `signal` only adds enums to this module, and importing `enum` takes as long as all of the shim's own modules.
    sys.modules["signal"] = __import__("_signal")
    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - the option -I leaves this directory out of the path
    exit_code = __import__("shim").run_command_line(sys.argv[1], sys.argv[2:])
    sys.stderr.flush()
    os._exit(exit_code)  # The shim has closed its files, so it can skip the interpreter's slow shutdown.
