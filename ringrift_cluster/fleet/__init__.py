"""The machines of a cluster: which there are, how nodes get onto them, and how they get another release.

    hosts_file    an operator's file of hosts          inventory       machines compared with the nodes that are up
    install       a node onto one machine              update_order    who gets a release, and in which order
    update        another release onto all of them     on_machine      the program that does both there
    wheel         a release, packed                    ssh             requests to that program
    provider      a command that rents machines        scaling         rents them and gives them back
    founding      the voters of a new cluster          libraries       pinned versions and the build of torch
    private_python  an interpreter for a machine without a suitable one

Decisions are pure functions; what talks to machines is in modules of its own.
"""
