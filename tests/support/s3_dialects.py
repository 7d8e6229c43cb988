"""What stores that speak S3's protocol do differently, as their documentation says: one class for each.

A dialect refuses what its store refuses, and words its answers as the store does. `s3_server` does the rest.
"""

import base64
import dataclasses
import hashlib
from collections.abc import Mapping
from xml.sax.saxutils import escape

MIB = 1 << 20
OBJECT_HEADERS = ("x-amz-server-side-encryption", "x-amz-storage-class")


@dataclasses.dataclass
class Refusal(Exception):
    """An error as an answer."""

    status: int
    code: str
    message: str
    headers: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # Further elements of the XML.
    more: Mapping[str, str] = dataclasses.field(default_factory=dict)

    @property
    def body(self) -> str:
        elements = {"Code": self.code, "Message": self.message, **self.more}
        inner = "".join(f"<{name}>{escape(text)}</{name}>" for name, text in elements.items())
        return f'<?xml version="1.0" encoding="UTF-8"?>\n<Error>{inner}<RequestId>1</RequestId></Error>'


@dataclasses.dataclass
class Request:
    """What was asked."""

    method: str
    key: str
    query: Mapping[str, str]
    # Their names are in small letters.
    headers: Mapping[str, str]
    body: bytes

    @property
    def region(self) -> str:
        """The region that it was signed for."""
        return self.headers.get("authorization", "////").split("/")[2]


class Dialect:
    """What all stores have in common."""

    namespace = "http://s3.amazonaws.com/doc/2006-03-01/"
    region = "eu-test-1"
    # Whether lists go on with a token, as by the second version of the request.
    has_tokens = True
    # What an object in a list tells besides.
    listed = "<StorageClass>STANDARD</StorageClass>"
    busy = Refusal(503, "SlowDown", "Please reduce your request rate.")

    def check(self, request: Request) -> None:
        """Refuses what the store would refuse whatever the object is."""
        wanted = request.headers.get("content-md5")
        if wanted and base64.b64decode(wanted) != hashlib.md5(request.body).digest():
            raise Refusal(400, "BadDigest", "The Content-MD5 you specified did not match what we received.")

    def check_parts(self, sizes: list[int]) -> None:
        """Refuses parts that cannot become an object."""
        if any(size < 5 * MIB for size in sizes[:-1]):
            raise Refusal(400, "EntityTooSmall", "Your proposed upload is smaller than the minimum allowed size")

    def joined(self, body: str) -> str:
        """How it answers that parts have become an object."""
        return body


class Amazon(Dialect):
    """Amazon S3, a bucket of another region than most people's, whose objects are locked."""

    def check(self, request: Request) -> None:
        if request.region not in ("", self.region):
            # It names no `Location`.
            raise Refusal(301, "PermanentRedirect", "The bucket you are attempting to access must be addressed using "
                          "the specified endpoint. Please send all future requests to this endpoint.",
                          {"x-amz-bucket-region": self.region}, {"Endpoint": "s3.test", "Bucket": "backups"})
        if request.method == "PUT" and not any(
                name == "content-md5" or name.startswith("x-amz-checksum-") for name in request.headers):
            what = "Part" if "uploadId" in request.query else "Object"
            raise Refusal(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required for "
                          f"Put {what} requests with Object Lock parameters")
        if "uploadId" in request.query and any(name.startswith(OBJECT_HEADERS) for name in request.headers):
            raise Refusal(400, "InvalidArgument", "This header is not supported for this operation.")
        super().check(request)

    def joined(self, body: str) -> str:
        # While it joins the parts it sends spaces, so that the connection stays.
        declaration, _, rest = body.partition("\n")
        return f"{declaration}\n   {rest}"


class CloudflareR2(Dialect):
    """Parts have one size, and one region is called `auto`."""

    region = "auto"
    busy = Refusal(429, "TooManyRequests", "Reduce your concurrent request rate for the same object.")

    def check(self, request: Request) -> None:
        if request.region not in ("", "auto", "us-east-1"):
            raise Refusal(400, "InvalidRegionName", f"The region name '{request.region}' is not valid. Must be one of: "
                          "wnam, enam, weur, eeur, apac, oc, auto")
        super().check(request)

    def check_parts(self, sizes: list[int]) -> None:
        super().check_parts(sizes)
        if len(set(sizes[:-1])) > 1 or sizes[-1] > sizes[0]:
            raise Refusal(400, "InvalidPart", "All non-trailing parts must have the same length.")


class GoogleCloud(Dialect):
    """The XML API: a namespace of its own, lists that go on behind a name, and none of Amazon's later features."""

    namespace = "http://doc.s3.amazonaws.com/2006-03-01"
    region = "auto"
    has_tokens = False
    listed = "<Generation>1360887697105000</Generation><MetaGeneration>1</MetaGeneration>"
    busy = Refusal(429, "TooManyRequests", "The rate of requests to the object exceeds the limit.",
                   {"Retry-After": "0"})

    def check(self, request: Request) -> None:
        if request.method == "POST" and "content-length" not in request.headers:
            raise Refusal(411, "MissingContentLength", "You must provide the Content-Length HTTP header.")
        if "delete" in request.query:
            raise Refusal(400, "InvalidArgument", "Invalid argument.")
        if "if-none-match" in request.headers and request.method == "PUT":
            raise Refusal(501, "NotImplemented", "A header you provided implies functionality that is not implemented.")
        strange = [name for name in request.headers if name.startswith(("x-amz-checksum-", "x-amz-sdk-"))]
        if strange:
            raise Refusal(400, "InvalidArgument", f"Invalid argument: {strange[0]}")
        super().check(request)


class Minio(Dialect):
    """One region, which it names in the text of its refusal alone."""

    region = "home"
    busy = Refusal(503, "SlowDownRead", "Resource requested is unreadable, please reduce your request rate")

    def check(self, request: Request) -> None:
        if request.region not in ("", self.region):
            raise Refusal(400, "AuthorizationHeaderMalformed", "The authorization header is malformed; the "
                          f"region is wrong; expecting '{self.region}'")
        super().check(request)


ALL = [Amazon, CloudflareR2, GoogleCloud, Minio]
