"""Checks how long a node's certificate remains valid."""

from __future__ import annotations

import datetime as dt

from ringrift_cluster.security.tls import NodeTlsContexts, describe_certificate_expiry, format_renewal_advice
from statemachine.conditions import Condition, Severity


def check_certificate(tls: NodeTlsContexts | None, now: dt.datetime) -> list[Condition]:
    """Check the certificate that the node has loaded. A node without a certificate has no finding."""
    if tls is None or tls.certificate is None:
        return []
    expires_at = dt.datetime.fromisoformat(tls.certificate.not_after)
    expiry = describe_certificate_expiry(tls.files.cert, tls.certificate, now)
    if not expiry:
        return [Condition("certificate", f"valid until {expires_at:%Y-%m-%d}", severity=Severity.OK)]
    severity = Severity.FAILED if now >= expires_at else Severity.WARNING
    return [
        Condition(
            "certificate", expiry, format_renewal_advice(tls.files.cert, tls.certificate.node_id), severity=severity
        )
    ]
