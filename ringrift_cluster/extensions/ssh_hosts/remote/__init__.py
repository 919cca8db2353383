"""The server program that runs on an SSH host for the duration of a connection (Python 3.8, standard library only).

The server reads requests from standard input and writes responses to standard output. All state is in files, and each
job's shim runs in its own session, so losing the connection stops only the server.
`connection.read_module_sources_for_host` lists the modules that are uploaded to a host.

    <root>/lib/DIGEST/...     the uploaded modules, one directory per version
    <root>/owner              the incarnation of the agent that may start jobs on this host
    <root>/jobs/NAME/...      a job directory, with the same layout as on a node
    <root>/checkpoints/...    checkpoint directories, shared by the jobs of a work item
    <root>/working-copies/    the copies of input files that jobs have left unchanged
    <root>/job-caches/...     cache directories, with the same layout as on a node
    <root>/files/DIGEST       inputs, named by SHA-256 digest; DIGEST.partial is an incomplete upload
"""
