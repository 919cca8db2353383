# Job programs that need 0.6.0.
# cluster: cpu_slots=2
run_program redirect-stdout
ringrift-node logs redirect-stdout  # output
run_program early-result
ringrift-node settings set template/cached '{"argv": ["sh", "-c", "echo run >> {cache}/runs; cat {cache}/runs; basename $TRITON_CACHE_DIR"]}'
ringrift-node work add probe --template cached --id cached-1
ringrift-node work add probe --template cached --id cached-2
ringrift-node logs cached-2  # output
ringrift-node run --priority 50 -- sh -c 'echo first; echo second > /dev/stdout'  # output
ringrift-node nodes shutdown --force && retry is_stopped "$V1_URL"  # offline
