"""Temporary credentials from each source, against services on loopback."""

import http.server
import json
import sys
import threading
import time

import pytest

from support import s3_server
from support.following import Following, utc
from support.s3_dialects import Refusal
from tools.test_backup import slotward

ROLE = "arn:aws:iam::123456789012:role/backup"


class Issuer(http.server.BaseHTTPRequestHandler):
    """STS, and the metadata services of a container and an instance."""

    def log_message(self, *_):
        pass

    def do_GET(self):
        request = self.path + self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        self.server.asked.append(request)
        keys = {"AccessKeyId": "ASIAIOSFODNN7EXAMPLE", "SecretAccessKey": s3_server.SECRET,
                "SessionToken": self.server.token, "Expiration": utc(time.time() + 3600)}
        body = json.dumps(keys | {"Token": self.server.token, "Code": "Success", "Version": 1})
        if self.path.endswith(("/api/token", "/security-credentials/")):
            body = "backup"
        elif "AssumeRole" in request:
            action = "AssumeRoleWithWebIdentity" if "WebIdentity" in request else "AssumeRole"
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
            result = f"<{action}Result><Credentials>{fields}</Credentials></{action}Result>"
            body = f"<{action}Response>{result}</{action}Response>"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    do_PUT = do_POST = do_GET


@pytest.fixture
def services(tmp_path):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Issuer) as issuer, s3_server.Store() as store:
        issuer.token, issuer.asked, url = "first", [], f"http://127.0.0.1:{issuer.server_port}"
        threading.Thread(target=issuer.serve_forever, daemon=True).start()

        def check_token(_method, _key, query):
            if query.get("X-Amz-Security-Token") != issuer.token:
                raise Refusal(400, "ExpiredToken", "The provided token has expired.")

        store.fault = check_token
        (tmp_path / "token").write_text("a.web.token")
        (tmp_path / "issue.py").write_text(f"import urllib.request as u; print(u.urlopen('{url}').read().decode())")
        (tmp_path / "config").write_text(
            f"[profile web]\nrole_arn = {ROLE}\nweb_identity_token_file = {tmp_path}/token\n"
            f"[profile process]\ncredential_process = {sys.executable} {tmp_path}/issue.py\n"
            f"[profile role]\nrole_arn = {ROLE}\nsource_profile = base\n"
            "[profile base]\naws_access_key_id = AKIAIOSFODNN7EXAMPLE\naws_secret_access_key = base\n")
        yield issuer, store.environment | {
            "HOME": str(tmp_path), "AWS_CONFIG_FILE": f"{tmp_path}/config", "AWS_ACCESS_KEY_ID": "", "no_proxy": "*",
            "AWS_SECRET_ACCESS_KEY": "", "AWS_ENDPOINT_URL_STS": url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": url,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": url}
        issuer.shutdown()


@pytest.mark.parametrize("source", ["container", "instance", "variables", "web", "process", "role", "file"])
def test_expired_credentials_are_renewed(services, start_node, tmp_path, source):
    (issuer, environment), options = services, []
    if source in ("container", "instance"):
        options = ["--s3-credentials", source]
    elif source == "variables":
        environment |= {"AWS_ROLE_ARN": ROLE, "AWS_WEB_IDENTITY_TOKEN_FILE": f"{tmp_path}/token"}
    else:
        environment |= {"AWS_PROFILE": source, "AWS_SHARED_CREDENTIALS_FILE": f"{tmp_path}/keys"}
    keys = f"[file]\naws_access_key_id = a\naws_secret_access_key = {s3_server.SECRET}\naws_session_token = "
    (tmp_path / "keys").write_text(keys + "first")
    with Following("s3://backups", start_node(), *options, environment=environment) as following:
        following.catch_up()
        (tmp_path / "keys").write_text(keys + "second")
        issuer.token = "second"
        following.catch_up()
        assert "Warning" not in following.output


def test_no_metadata_service_is_asked_unless_it_is_named(services):
    issuer, environment = services
    assert "ExpiredToken" in slotward("check", "backup", "s3://backups", environment=environment, fails=True)
    assert not issuer.asked
