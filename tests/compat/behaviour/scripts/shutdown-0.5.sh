# A script stops a whole cluster.
# cluster: voters=3
ringrift-node nodes shutdown --api "$V3_URL" && retry is_stopped "$V3_URL"  # offline
ringrift-node nodes shutdown --api "$V2_URL" && retry is_stopped "$V2_URL"  # offline
ringrift-node nodes shutdown --api "$V1_URL" && retry is_stopped "$V1_URL"  # offline
