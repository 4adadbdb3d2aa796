"""The tracing headers that the response cache leaves out of its keys.

They differ in every request but never affect a read, except that we echo ``X-Request-Id``.
"""

import re

from kvorum.serving import parser
from service.api.http.params import request_id

_IGNORED = (
    # W3C Trace Context and Baggage
    b"traceparent",
    b"tracestate",
    b"baggage",
    # B3 (Zipkin)
    b"b3",
    b"x-b3-traceid",
    b"x-b3-spanid",
    b"x-b3-parentspanid",
    b"x-b3-sampled",
    b"x-b3-flags",
    # Sentry and Datadog
    b"sentry-trace",
    b"x-datadog-trace-id",
    b"x-datadog-parent-id",
    b"x-datadog-sampling-priority",
    b"x-datadog-origin",
    b"x-datadog-tags",
    # AWS and Google Cloud load balancers
    b"x-amzn-trace-id",
    b"x-cloud-trace-context",
)
_VALUE = rb"[\t -~\x80-\xff]*+"  # exactly the characters that the parser accepts
_LINE = re.compile(
    rb"\r\n(?:(?i:x-request-id):(%b)|(?i:%b):%b)(?=\r\n|\Z)" % (_VALUE, b"|".join(_IGNORED), _VALUE)
)


def strip_tracing(head: bytes) -> tuple[bytes, str]:
    """Return a request without its tracing headers, and the request ID to echo, if any.

    A cache hit skips the parser, so this must never make an invalid request valid. It leaves
    malformed lines in place, and returns a request that exceeds the parser's limits unchanged.

    :param head: the raw request line and headers, without the final blank line.
    """
    fields = head.partition(b"\r\n")[2]
    if len(fields) > parser.FIELDS_BYTES_MAX or head.count(b"\r\n") > parser.FIELDS_MAX:
        return head, ""
    # split() returns [other lines, request ID or None, other lines, ...].
    parts = _LINE.split(head)
    if len(parts) == 1:
        return head, ""
    # The parser joins the values of a repeated header in the same way.
    ids = b",".join([value.strip(b" \t") for value in parts[1::2] if value is not None])
    return b"".join(parts[::2]), request_id({"HTTP_X_REQUEST_ID": ids.decode("latin-1")})
