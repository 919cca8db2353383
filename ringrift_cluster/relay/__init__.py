"""Reverse tunnel that delivers requests to followers that cannot accept connections, such as those behind NAT.

    caller --> any node --> the voter with the follower's channel == requests ==> follower     GET /relay/channel
                                                                 <-- responses -- follower     POST /relay/answers/ID

A follower keeps one long-lived HTTP request, called its channel, open to a voter. The voter sends requests for the
follower as frames in the channel's response body. The follower returns each response in a separate POST request.
Responses are therefore concurrent, a slow reader delays only its own response, and moving the channel to another
voter does not interrupt any response.

    client         the follower side: keeps the channel open and handles requests
    server         the voter side: tracks open channels and pending requests
    protocol       the frame format and the allowlist of requests
    asgi_request   in-process requests to this node's HTTP application
"""
