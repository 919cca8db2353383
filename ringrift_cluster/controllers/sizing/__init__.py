"""Chooses the automatic sizes of each config from its machines, its programs and its age.

    measurements   reads the state into one record per config, with `fleet`, `trainer`, `search`, `shares` and `losses`
    choices        one pure function per size, which returns the value and the bound that decided
    depth          the same for the search depth
    controller     adds the hysteresis, and stores the sizes

The state machine stores only samples. A new estimate belongs in this package, where a correction needs no feature
level. The estimators in `statemachine.accounting` remain there, because logs replay through them.
"""
