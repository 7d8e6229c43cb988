"""A store that speaks as much S3 as a backup needs, in memory, in the dialect of one of them.

It checks signatures, now and then it is busy, and the first answer that parts have become an object is lost.
"""

import datetime
import hashlib
import hmac
import http.server
import re
import threading
import time
import types
import urllib.parse
import uuid
from typing import Self
from xml.sax.saxutils import escape

from support.s3_dialects import Dialect, Refusal, Request

KEY, SECRET, REGION = "test-key", "test-secret", Dialect.region
XML = '<?xml version="1.0" encoding="UTF-8"?>\n'
# Signatures of another time are refused.
SKEW_S = 900


def _signature(method: str, path: str, query: list[tuple[str, str]], host: str) -> str:
    """Of an address that is signed by itself (version 4, `UNSIGNED-PAYLOAD`)."""
    told = dict(query)
    at, scope = told.get("X-Amz-Date", ""), told.get("X-Amz-Credential", "").partition("/")[2]

    def quote(text: str) -> str:
        return urllib.parse.quote(text, safe="-_.~")

    pairs = sorted((quote(name), quote(value)) for name, value in query if name != "X-Amz-Signature")
    canonical = "\n".join([method, path, "&".join(f"{name}={value}" for name, value in pairs),
                           f"host:{host}", "", "host", "UNSIGNED-PAYLOAD"])
    text = "\n".join(["AWS4-HMAC-SHA256", at, scope, hashlib.sha256(canonical.encode()).hexdigest()])
    key = ("AWS4" + SECRET).encode()
    for part in scope.split("/"):
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()
    return hmac.new(key, text.encode(), hashlib.sha256).hexdigest()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: "_Server"
    is_muted = False

    def log_message(self, format: str, *args: object) -> None:
        pass

    def date_time_string(self, timestamp: float | None = None) -> str:
        return super().date_time_string((timestamp or time.time()) + self.server.store.clock_ahead_s)

    def answer(self, status: int, body: str | bytes = b"", **headers: str) -> None:
        if self.is_muted:
            self.close_connection = True
            return
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def handle_request(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        try:
            self.serve(self.server.store, body)
        except Refusal as refusal:
            self.answer(refusal.status, refusal.body, **refusal.headers)

    do_GET = do_PUT = do_POST = do_DELETE = handle_request

    def serve(self, store: "Store", body: bytes) -> None:
        url = urllib.parse.urlsplit(self.path)
        pairs = urllib.parse.parse_qsl(url.query, keep_blank_values=True)
        query = dict(pairs)
        bucket, _, key = urllib.parse.unquote(url.path)[1:].partition("/")
        store.requests += 1
        self.is_muted = store.fault(self.command, key, query)
        store.check_time(query.get("X-Amz-Date", ""))
        if query.get("X-Amz-Signature") != _signature(self.command, url.path, pairs, self.headers["Host"]):
            store.refused += 1
            raise Refusal(403, "SignatureDoesNotMatch", "The signature does not match.")
        if bucket != store.bucket:
            raise Refusal(404, "NoSuchBucket", "The specified bucket does not exist")
        request = Request(self.command, key, query, {name.lower(): value for name, value in self.headers.items()}, body)
        store.dialect.check(request)
        with store.lock:
            getattr(self, f"on_{self.command.lower()}")(store, request)

    def on_get(self, store: "Store", request: Request) -> None:
        if not request.key:
            return self.answer(200, store.list(request.query))
        if request.key not in store.objects:
            raise Refusal(404, "NoSuchKey", "The specified key does not exist.")
        content = store.objects[request.key]
        begin = re.fullmatch(r"bytes=(\d+)-", self.headers.get("Range") or "")
        return self.answer(206, content[int(begin[1]):]) if begin else self.answer(200, content)

    def on_put(self, store: "Store", request: Request) -> None:
        if "uploadId" in request.query:
            store.parts_of(request)[int(request.query["partNumber"])] = request.body
        else:
            store.objects[request.key] = request.body
        self.answer(200, ETag=f'"{hashlib.md5(request.body).hexdigest()}"')

    def on_post(self, store: "Store", request: Request) -> None:
        if "uploads" in request.query:
            return self.answer(200, store.begin(request.key))
        answer = store.join(request)
        if store.lost == 0:
            store.lost += 1
            # The connection ends instead.
            self.close_connection = True
            return None
        return self.answer(200, answer)

    def on_delete(self, store: "Store", request: Request) -> None:
        if "uploadId" in request.query:
            store.parts.pop(request.query["uploadId"], None)
        else:
            store.objects.pop(request.key, None)
        self.answer(204)


class _Server(http.server.ThreadingHTTPServer):
    request_queue_size = 64
    store: "Store"


class Store:
    """The store; `with` it a port listens."""

    def __init__(self, bucket: str = "backups", dialect: Dialect | None = None) -> None:
        self.bucket = bucket
        self.dialect = dialect or Dialect()
        self.lock = threading.Lock()
        self.objects: dict[str, bytes] = {}
        self.parts: dict[str, dict[int, bytes]] = {}
        self.requests = self.refused = self.joined = self.lost = 0
        self.clock_ahead_s = 0
        self.age = datetime.timedelta()

    def __enter__(self) -> Self:
        self.server = _Server(("127.0.0.1", 0), _Handler)
        self.server.store = self
        self.endpoint = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: types.TracebackType | None) -> None:
        self.server.shutdown()
        self.server.server_close()

    @property
    def environment(self) -> dict[str, str]:
        """What `slotward` needs to reach it."""
        return {"AWS_ENDPOINT_URL": self.endpoint, "AWS_REGION": self.dialect.region,
                "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}

    def fault(self, method: str, key: str, query: dict[str, str]) -> bool:
        """Refuses a request, or returns whether its answer is lost."""
        if self.requests % 7 == 0:
            raise self.dialect.busy
        return False

    def check_time(self, at: str) -> None:
        """A signature counts near its time only."""
        if at:
            told = datetime.datetime.strptime(at, "%Y%m%dT%H%M%SZ").replace(tzinfo=datetime.timezone.utc)
            if abs(time.time() + self.clock_ahead_s - told.timestamp()) > SKEW_S:
                raise Refusal(403, "AccessDenied", "Request has expired")

    def _answer(self, name: str, inner: str) -> str:
        return f'{XML}<{name} xmlns="{self.dialect.namespace}">{inner}</{name}>'

    def list(self, query: dict[str, str]) -> str:
        """Three at a time, so that whoever lists has to ask again."""
        after = query.get("continuation-token" if self.dialect.has_tokens else "marker", "")
        keys = sorted(key for key in self.objects if key.startswith(query.get("prefix", "")) and key > after)
        now = (datetime.datetime.now(datetime.timezone.utc) - self.age).strftime("%Y-%m-%dT%H:%M:%S.000Z")
        items = "".join(
            f'<Contents><Key>{escape(key)}</Key><LastModified>{now}</LastModified><ETag>"x"</ETag>'
            f"<Size>{len(self.objects[key])}</Size>{self.dialect.listed}</Contents>" for key in keys[:3])
        more = len(keys) > 3
        token = f"<NextContinuationToken>{escape(keys[2])}</NextContinuationToken>" if more else ""
        return self._answer("ListBucketResult", f"<Name>{self.bucket}</Name><MaxKeys>3</MaxKeys>"
                            f"<IsTruncated>{str(more).lower()}</IsTruncated>"
                            f"{token if self.dialect.has_tokens else ''}{items}")

    def begin(self, key: str) -> str:
        """Begins an upload in parts."""
        name = uuid.uuid4().hex
        self.parts[name] = {}
        return self._answer("InitiateMultipartUploadResult", f"<Bucket>{self.bucket}</Bucket><Key>{escape(key)}</Key>"
                            f"<UploadId>{name}</UploadId>")

    def parts_of(self, request: Request) -> dict[int, bytes]:
        """The parts of the upload that is named."""
        try:
            return self.parts[request.query["uploadId"]]
        except KeyError:
            raise Refusal(404, "NoSuchUpload", "The specified upload does not exist. The upload ID may be invalid, or "
                          "the upload may have been aborted or completed.") from None

    def join(self, request: Request) -> str:
        """Makes an object of the parts."""
        parts = self.parts_of(request)
        numbers = [int(number) for number in re.findall(r"<PartNumber>(\d+)</PartNumber>", request.body.decode())]
        self.dialect.check_parts([len(parts[number]) for number in numbers])
        self.objects[request.key] = b"".join(parts[number] for number in numbers)
        self.joined += len(parts)
        del self.parts[request.query["uploadId"]]
        inner = f'<Bucket>{self.bucket}</Bucket><Key>{escape(request.key)}</Key><ETag>"x-{len(numbers)}"</ETag>'
        return self.dialect.joined(self._answer("CompleteMultipartUploadResult", inner))
