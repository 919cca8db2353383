"""Measures a real GPU with the default settings of `train --gpu`.

__main__   the command, which prints the figures
sampler    records the load and the memory of the GPU
run        a run of `ringrift-node train`
programs   the built-in programs on their own, each in a new process of `probe`
peer       self-play with pgx and mctx
"""
