"""Recognizes a server's expired certificate. The CLI imports this module, so it must not import httpx."""

#: OpenSSL's message for a certificate that is rejected because of its expiry date.
CERTIFICATE_EXPIRED = "certificate has expired"
#: The advice for a client, which cannot know how the server was installed.
RENEWAL_ADVICE = (
    "check this machine's clock, then run `ringrift-node fleet renew-certs` if the cluster was created with "
    "`fleet create`, or `ringrift-node cluster certs renew NODE` if you issued the certificate, "
    "or else restart the voter"
)
