"$2" -c 'import sys; print("1 results"); sys.stdout.tell()'
