"$2" -c 'import os; print("1 results", flush=True); os.fsync(1)'
