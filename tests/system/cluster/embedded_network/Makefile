engine: engine.c $(EVALFILE)
	cc -DEVALFILE='"$(EVALFILE)"' -o engine engine.c
