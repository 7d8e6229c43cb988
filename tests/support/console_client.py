"""An HTTP client of the console's API."""

import http.client
import json

from support.harness import HOST


class Page:
    """What our page does in a browser: it keeps its cookie, and says where it comes from."""

    def __init__(self, port, tls=None):
        self.port, self.tls = port, tls
        self.cookie = None

    def connect(self):
        if self.tls:
            return http.client.HTTPSConnection(HOST, self.port, timeout=30, context=self.tls)
        return http.client.HTTPConnection(HOST, self.port, timeout=30)

    def ask(self, method, path, body=None, headers=None, raw=None):
        """(status, headers, body) of a request."""
        told = {"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"}
        if self.cookie:
            told["Cookie"] = self.cookie
        told = {name: value for name, value in {**told, **(headers or {})}.items() if value is not None}
        connection = self.connect()
        try:
            text = raw if raw is not None else None if body is None else json.dumps(body)
            connection.request(method, f"/console/{path}", text, told)
            reply = connection.getresponse()
            for cookie in reply.headers.get_all("Set-Cookie") or []:
                assert "HttpOnly" in cookie and "SameSite=Strict" in cookie
                self.cookie = cookie.split(";")[0]
            return reply.status, reply.headers, reply.read()
        finally:
            connection.close()

    def status(self, method, path, body=None, **how):
        return self.ask(method, path, body, **how)[0]

    def get(self, path):
        status, _, text = self.ask("GET", f"api/{path}")
        assert status == 200, (path, status, text)
        return json.loads(text)

    def post(self, path, body, want=200):
        status, _, text = self.ask("POST", f"api/{path}", body)
        assert status == want, (path, status, text)
        return json.loads(text)

    def run(self, *words, **how):
        return self.post("command", {"arguments": list(words), **how})["reply"]

    def events(self, method, path, body=None, count=1000):
        """The first events of a stream, as (name, data)."""
        headers = {"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"}
        if self.cookie:
            headers["Cookie"] = self.cookie
        connection = self.connect()
        events, name = [], "message"
        try:
            connection.request(method, f"/console/api/{path}", body and json.dumps(body), headers)
            reply = connection.getresponse()
            assert reply.status == 200, reply.read()
            while len(events) < count and (line := reply.readline().decode()):
                if line.startswith("event: "):
                    name = line[7:].strip()
                elif line.startswith("data: "):
                    events.append((name, json.loads(line[6:])))
                    name = "message"
            return events
        finally:
            connection.close()
