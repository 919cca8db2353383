# Like Node.js at process.exit, drops the output that a non-blocking write does not accept.
"$2" -c 'import os; os.set_blocking(1, False); os.write(1, b"x\n" * 1_500_000 + b"1 results\n")'
