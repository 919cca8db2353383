"""The steps of the `fleet` commands.

A workflow reaches machines and reports its output through a `MachineRunner`. It never prints or exits: it returns its
result, and raises a `FleetError` if it cannot continue.
"""
