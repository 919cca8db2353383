"$2" -c 'print("1 results", file=open("/dev/stdout", "a+"), flush=True)'
