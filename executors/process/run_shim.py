"""The script that runs `shim`. Python compiles a script at every start, but caches the modules that it imports."""

import os
import sys

if __name__ == "__main__":
    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - the option -I leaves this directory out of the path
    exit_code = __import__("shim").run_command_line(sys.argv[1], sys.argv[2:])
    sys.stderr.flush()
    os._exit(exit_code)  # The shim has closed its files, so it can skip the interpreter's slow shutdown.
