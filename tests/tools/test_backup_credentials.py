"""Temporary credentials from each source, against services on loopback."""

import hashlib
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
        if error := self.server.refusal(self):
            self.send_response(400)
            self.send_header("Content-Length", str(len(error)))
            self.end_headers()
            self.wfile.write(error.encode())
            return
        keys = {"AccessKeyId": "ASIAIOSFODNN7EXAMPLE", "SecretAccessKey": s3_server.SECRET,
                "SessionToken": self.server.token, "Expiration": utc(time.time() + 3600)}
        body = json.dumps(keys | {"Token": self.server.token, "Code": "Success", "Version": 1})
        if self.path.endswith(("/api/token", "/security-credentials/")):
            body = "backup"
        elif self.path.startswith("/sso"):
            names = {name[0].lower() + name[1:]: value for name, value in keys.items()}
            body = json.dumps({"roleCredentials": names | {"expiration": int(time.time() + 3600) * 1000}})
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
        issuer.refusal = lambda _request: None
        threading.Thread(target=issuer.serve_forever, daemon=True).start()

        def check_token(request):
            if request.headers.get("x-amz-security-token") != issuer.token:
                raise Refusal(400, "ExpiredToken", "The provided token has expired.")

        store.fault = check_token
        (tmp_path / "token").write_text("a.web.token")
        (cache := tmp_path / ".aws/sso/cache").mkdir(parents=True)
        (cache / f"{hashlib.sha1(b'https://sso.test').hexdigest()}.json").write_text(
            json.dumps({"accessToken": "token", "expiresAt": utc(time.time() + 3600)}))
        (tmp_path / "issue.py").write_text(f"import urllib.request as u; print(u.urlopen('{url}').read().decode())")
        (tmp_path / "config").write_text(
            f"[profile web]\nrole_arn = {ROLE}\nweb_identity_token_file = {tmp_path}/token\n"
            f"[profile process]\ncredential_process = {sys.executable} {tmp_path}/issue.py\n"
            f"[profile role]\nrole_arn = {ROLE}\nsource_profile = base\n"
            f"[profile chain]\nrole_arn = {ROLE}\nsource_profile = process\n"
            f"[profile ec2]\nrole_arn = {ROLE}\ncredential_source = Ec2InstanceMetadata\n"
            "[profile sso]\nsso_start_url = https://sso.test\nsso_region = eu-test-1\nsso_account_id = 123456789012\n"
            "sso_role_name = backup\n"
            "[profile base]\naws_access_key_id = AKIAIOSFODNN7EXAMPLE\naws_secret_access_key = base\n")
        yield issuer, store.environment | {
            "HOME": str(tmp_path), "AWS_CONFIG_FILE": f"{tmp_path}/config", "AWS_ACCESS_KEY_ID": "", "no_proxy": "*",
            "AWS_SECRET_ACCESS_KEY": "", "AWS_ENDPOINT_URL_STS": url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": url,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": url, "AWS_SSO_ENDPOINT": f"{url}/sso"}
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


@pytest.mark.parametrize("variables, first_request", [
    ({}, "/"),
    ({"AWS_CONTAINER_CREDENTIALS_FULL_URI": ""}, "/latest/api/token"),
    ({"AWS_PROFILE": "chain"}, "/"),
    ({"AWS_PROFILE": "ec2"}, "/latest/api/token"),
    ({"AWS_PROFILE": "sso"}, "/sso"),
])
def test_the_chain_finds_credentials_without_options(services, variables, first_request):
    issuer, environment = services
    text = slotward("check", "backup", "s3://backups", environment=environment | variables, fails=True)
    assert "There is no backup" in text
    assert issuer.asked[0].partition("?")[0] == first_request
    assert ("AssumeRole" in issuer.asked[-1]) == (variables.get("AWS_PROFILE") in ("chain", "ec2"))


def test_metadata_services_can_be_switched_off(services):
    issuer, environment = services
    disabled = environment | {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "", "AWS_EC2_METADATA_DISABLED": "true"}
    for options, variables in [(["--s3-credentials", "none"], environment), ([], disabled)]:
        text = slotward("check", "backup", "s3://backups", *options, environment=variables, fails=True)
        assert "ExpiredToken" in text
    assert not issuer.asked


def test_a_session_token_is_in_no_url_and_no_error():
    def redirect(request):
        token = request.headers["x-amz-security-token"]
        raise Refusal(307, "TemporaryRedirect", f"Moved: {token}", {"Location": f"http://other.test/?t={token}"})

    with s3_server.Store() as store:
        store.fault = redirect
        environment = store.environment | {"AWS_SESSION_TOKEN": "Zq-token"}
        text = slotward("check", "backup", "s3://backups", environment=environment, fails=True)
    assert "other.test" in text and "Zq-token" not in text + repr([request.query for request in store.log])


def test_an_issuer_is_asked_again_and_its_errors_show_no_token(services):
    issuer, environment = services
    environment |= {"AWS_PROFILE": "ec2"}
    issuer.refusal = lambda _request: "busy" * (len(issuer.asked) == 1)
    assert "There is no backup" in slotward("check", "backup", "s3://backups", environment=environment, fails=True)

    def quote(request):
        error = f"<Code>SignatureDoesNotMatch</Code><Message>{request.headers['x-amz-security-token']}</Message>"
        return "AssumeRole" in request.path and f"<ErrorResponse><Error>{error}</Error></ErrorResponse>"

    issuer.token, issuer.refusal = "Zq-token", quote
    text = slotward("check", "backup", "s3://backups", environment=environment, fails=True)
    assert "(hidden)" in text and "Zq-token" not in text
