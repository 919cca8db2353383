"""The process that `ringrift-node doctor --test-gpus` starts, first on the CPU and then on each GPU.

records       what the process reports; the only module that the command itself may import
networks      chooses the network and its game
steps         runs the built-in programs on one device
comparisons   compares a GPU's results with the CPU's, and defines the tolerances
worker        the entry points
"""
