"""A store that speaks as much S3 as a backup needs, in memory, in the dialect of one of them.

It checks signatures, now and then it is busy, and the first answer that parts have become an object is lost.
"""

import dataclasses
import datetime
import hashlib
import http.server
import re
import threading
import time
import types
import urllib.parse
import uuid
from typing import Self
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from support import s3_signatures
from support.s3_dialects import Dialect, Refusal, Request

KEY, SECRET, REGION = "test-key", "test-secret", Dialect.region
XML = '<?xml version="1.0" encoding="UTF-8"?>\n'
PRECONDITION_FAILED = Refusal(412, "PreconditionFailed", "At least one of the pre-conditions did not hold")


def etag(content: bytes) -> str:
    return f'"{hashlib.md5(content).hexdigest()}"'


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: "_Server"
    is_muted = False
    sent_bytes_max: int | None = None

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
        self.wfile.write(body[:self.sent_bytes_max])
        self.close_connection |= self.sent_bytes_max is not None

    def handle_request(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        try:
            self.serve(self.server.store, body)
        except Refusal as refusal:
            self.answer(refusal.status, refusal.body, **refusal.headers)

    do_GET = do_PUT = do_POST = do_DELETE = handle_request

    def serve(self, store: "Store", body: bytes) -> None:
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        bucket, _, key = urllib.parse.unquote(url.path)[1:].partition("/")
        request = Request(self.command, key, query, {name.lower(): value for name, value in self.headers.items()}, body)
        store.requests += 1
        store.log.append(dataclasses.replace(request, body=body[:1000]))
        self.is_muted = store.fault(request)
        try:
            now = time.time() + store.clock_ahead_s
            s3_signatures.verify(self.command, self.path, request.headers, body, SECRET, now)
        except Refusal:
            store.refused += 1
            raise
        if bucket != store.bucket:
            raise Refusal(404, "NoSuchBucket", "The specified bucket does not exist")
        store.dialect.check(request)
        with store.lock:
            getattr(self, f"on_{self.command.lower()}")(store, request)

    def on_get(self, store: "Store", request: Request) -> None:
        if not request.key:
            return self.answer(200, store.list(request.query))
        if request.key not in store.objects:
            raise Refusal(404, "NoSuchKey", "The specified key does not exist.")
        content = store.objects[request.key]
        if request.headers.get("if-match", etag(content)) != etag(content):
            raise PRECONDITION_FAILED
        begin = re.fullmatch(r"bytes=(\d+)-", self.headers.get("Range") or "")
        if begin:
            return self.answer(206, content[int(begin[1]):], ETag=etag(content))
        self.sent_bytes_max = store.cut(request)
        return self.answer(200, content, ETag=etag(content))

    def on_put(self, store: "Store", request: Request) -> None:
        if "uploadId" in request.query:
            store.parts_of(request)[int(request.query["partNumber"])] = request.body
        elif request.headers.get("if-none-match") == "*" and request.key in store.objects:
            raise PRECONDITION_FAILED
        else:
            store.objects[request.key] = request.body
        self.answer(200, ETag=etag(request.body))

    def on_post(self, store: "Store", request: Request) -> None:
        if "uploads" in request.query:
            return self.answer(200, store.begin(request.key))
        if "delete" in request.query:
            return self.answer(200, store.delete(request))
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
        elif request.key in store.locked:
            raise Refusal(403, "AccessDenied", "Access Denied")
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
        self.log: list[Request] = []
        # Keys that a batch delete refuses.
        self.locked: set[str] = set()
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

    def fault(self, request: Request) -> bool:
        """Refuses a request, or returns whether its answer is lost."""
        if self.requests % 7 == 0:
            raise self.dialect.busy
        return False

    def cut(self, request: Request) -> int | None:
        """The number of bytes after which a download breaks off."""
        return None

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

    def delete(self, request: Request) -> str:
        """Deletes a batch of objects."""
        if not any(name == "content-md5" or name.startswith("x-amz-checksum-") for name in request.headers):
            raise Refusal(400, "InvalidRequest", "Missing required header for this request: Content-MD5")
        keys = {key.text or "" for key in ElementTree.fromstring(request.body).findall(".//{*}Key")}
        for key in keys - self.locked:
            self.objects.pop(key, None)
        errors = (f"<Error><Key>{escape(key)}</Key><Code>AccessDenied</Code></Error>" for key in keys & self.locked)
        return self._answer("DeleteResult", "".join(errors))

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
