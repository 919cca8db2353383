"""The interface to the machine on which a job runs, and the driver for the local machine."""
