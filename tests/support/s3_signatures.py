"""Verifies requests by the rules that Amazon S3 documents. The signature comes from botocore."""

import datetime
import hashlib
import re
import urllib.parse
from collections.abc import Mapping

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.s3_dialects import Refusal

AUTHORIZATION = re.compile(
    r"AWS4-HMAC-SHA256 Credential=([^/]+)/(\d{8})/([^/]*)/s3/aws4_request, ?SignedHeaders=([^,]+), ?Signature=(\w+)")
SKEW_MAX_S = 900


def verify(method: str, target: str, headers: Mapping[str, str], body: bytes, secret: str, now: float) -> None:
    """Raises what S3 would answer. Header names are in lower case."""
    found = AUTHORIZATION.fullmatch(headers.get("authorization", ""))
    if not found:
        raise Refusal(403, "AccessDenied", "Access Denied")
    key, day, region, names, signature = found.groups()
    signed, at = names.split(";"), headers.get("x-amz-date", "")
    if not at.startswith(day) or signed != sorted(signed):
        raise Refusal(400, "AuthorizationHeaderMalformed", "The authorization header is malformed")
    signed_at = datetime.datetime.strptime(at, "%Y%m%dT%H%M%S%z").timestamp()
    if abs(now - signed_at) > SKEW_MAX_S:
        raise Refusal(403, "RequestTimeTooSkewed", "The difference between the request time and the current time is "
                      "too large.")
    required = {name for name in headers if name in ("host", "content-md5") or name.startswith("x-amz-")}
    if unsigned := required - set(signed):
        raise Refusal(403, "AccessDenied", f"There were headers present which were not signed: {unsigned}")
    if headers.get("x-amz-content-sha256") not in (hashlib.sha256(body).hexdigest(), "UNSIGNED-PAYLOAD"):
        raise Refusal(400, "XAmzContentSHA256Mismatch", "The provided 'x-amz-content-sha256' header does not match")
    # The server decodes the target and encodes it again, so a client's own spelling does not count.
    path, _, query = target.partition("?")
    path = urllib.parse.quote(urllib.parse.unquote(path), safe="/~")
    request = AWSRequest(method, f"http://{headers['host']}{path}", {name: headers[name] for name in signed},
                         params=urllib.parse.parse_qsl(query, keep_blank_values=True))
    request.context["timestamp"] = at
    signer = S3SigV4Auth(Credentials(key, secret), "s3", region)
    if signature != signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request):
        raise Refusal(403, "SignatureDoesNotMatch", "The signature does not match.")
