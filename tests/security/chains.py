"""Certificate chains of the kinds that private CAs issue, and whether a peer must accept each."""

import dataclasses
import pathlib
import subprocess

CA = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign\n"
LEAF = "basicConstraints=CA:FALSE\n"
PAST = "-startdate 20200101000000Z -enddate 20210101000000Z"
FUTURE = "-startdate 20900101000000Z -enddate 20910101000000Z"
PSS = "-sigopt rsa_padding_mode:pss"
P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
CONFIGURATION = """[ca]
default_ca = tests
[tests]
database = issued
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = default
default_days = 30
policy = any
[any]
organizationName = optional
commonName = optional
"""


@dataclasses.dataclass
class Certificate:
    name: str
    issuer: str | None
    # Without any, it is of version 1.
    extensions: str = LEAF
    subject: str = ""
    key: str = P256
    # More options of `openssl ca`.
    signing: str = ""


CERTIFICATES = {it.name: it for it in [
    Certificate("root", None, CA),
    Certificate("plain", "root"),
    Certificate("middle", "root", CA),
    Certificate("below", "middle"),
    Certificate("lower", "middle", CA),
    Certificate("deep", "lower"),
    Certificate("marked-as-ca", "root", "basicConstraints=critical,CA:TRUE"),
    Certificate("leaf-with-length", "root", "basicConstraints=CA:FALSE,pathlen:0"),
    Certificate("v1", "root", ""),
    Certificate("v1-below", "middle", ""),
    Certificate("v1-root", None, ""),
    Certificate("under-v1-root", "v1-root"),
    Certificate("implied-root", None, "keyUsage=keyCertSign"),
    Certificate("under-implied-root", "implied-root"),
    Certificate("implied-middle", "root", "keyUsage=keyCertSign"),
    Certificate("under-implied-middle", "implied-middle"),
    Certificate("self-signed", None, LEAF + "keyUsage=digitalSignature"),
    Certificate("self-signed-ca", None, "basicConstraints=critical,CA:TRUE"),
    Certificate("self-signed-twin", None, "basicConstraints=critical,CA:TRUE", subject="/O=Corp/CN=self-signed-ca"),
    Certificate("ed25519-root", None, CA, key="ed25519"),
    Certificate("edwards", "ed25519-root", key="ed25519"),
    # Extensions.
    Certificate("policy", "root", LEAF + "certificatePolicies=critical,1.2.3.4\nsubjectAltName=DNS:redis.corp.test"),
    Certificate("policy-ca", "root", CA + "certificatePolicies=critical,1.2.3.4\ninhibitAnyPolicy=critical,0\n"
                "policyConstraints=critical,requireExplicitPolicy:0\npolicyMappings=critical,1.2.3.4:1.2.3.5"),
    Certificate("with-policy", "policy-ca", LEAF + "certificatePolicies=1.2.3.5"),
    Certificate("without-policy", "policy-ca"),
    Certificate("crl-point", "root", LEAF + "crlDistributionPoints=critical,URI:http://corp.test/crl"),
    Certificate("unknown-critical", "root", LEAF + "crlDistributionPoints=critical,URI:http://corp.test/crl\n"
                "1.2.3.4=critical,ASN1:NULL"),
    # Name constraints.
    Certificate("name-ca", "root", CA + "nameConstraints=critical,permitted;dirName:names,permitted;DNS:corp.test,"
                "excluded;DNS:hr.corp.test,permitted;IP:10.0.0.0/255.0.0.0,permitted;URI:corp.test,"
                "permitted;email:corp.test\n[names]\nO=Corp"),
    Certificate("inside", "name-ca", LEAF + "subjectAltName=DNS:a.corp.test,IP:10.1.2.3,URI:spiffe://corp.test/a,"
                "email:a@corp.test"),
    Certificate("other-company", "name-ca", subject="/O=Other/CN=a"),
    Certificate("v1-other-company", "name-ca", "", subject="/O=Other/CN=a"),
    Certificate("other-common-name", "name-ca", subject="/O=Corp/CN=a.other.test"),
    Certificate("other-domain", "name-ca", LEAF + "subjectAltName=DNS:a.other.test"),
    Certificate("excluded-domain", "name-ca", LEAF + "subjectAltName=DNS:a.hr.corp.test"),
    Certificate("other-network", "name-ca", LEAF + "subjectAltName=IP:192.0.2.1"),
    Certificate("other-uri", "name-ca", LEAF + "subjectAltName=URI:spiffe://other.test/a"),
    Certificate("name-root", None, CA + "nameConstraints=critical,permitted;DNS:corp.test"),
    Certificate("under-name-root", "name-root", CA),
    Certificate("outside-of-root", "under-name-root", LEAF + "subjectAltName=DNS:a.other.test"),
    # Path lengths, and issuers that are no CA.
    Certificate("last-ca", "root", "basicConstraints=critical,CA:TRUE,pathlen:0"),
    Certificate("within-length", "last-ca", "basicConstraints=critical,CA:TRUE"),
    Certificate("beyond-length", "within-length"),
    Certificate("last-root", None, "basicConstraints=critical,CA:TRUE,pathlen:0"),
    Certificate("within-root-length", "last-root", "basicConstraints=critical,CA:TRUE"),
    Certificate("beyond-root-length", "within-root-length"),
    Certificate("under-leaf", "plain"),
    Certificate("under-leaf-with-length", "leaf-with-length"),
    Certificate("under-v1", "v1", ""),
    Certificate("crl-ca", "root", "basicConstraints=critical,CA:TRUE\nkeyUsage=cRLSign"),
    Certificate("under-crl-ca", "crl-ca"),
    # Times.
    Certificate("expired", "root", signing=PAST),
    Certificate("v1-expired", "root", "", signing=PAST),
    Certificate("early", "root", signing=FUTURE),
    Certificate("expired-ca", "root", CA, signing=PAST),
    Certificate("under-expired-ca", "expired-ca"),
    Certificate("expired-root", None, CA, signing=PAST),
    Certificate("under-expired-root", "expired-root"),
    Certificate("self-signed-expired", None, signing=PAST),
    Certificate("cross-middle", "last-root", CA, subject="/O=Corp/CN=middle", key="middle"),
    Certificate("old-root", None, CA, subject="/O=Corp/CN=root", key="root", signing=PAST),
    Certificate("old-middle", "root", CA, subject="/O=Corp/CN=middle", key="middle", signing=PAST),
    # Purposes.
    Certificate("for-clients", "root", LEAF + "extendedKeyUsage=clientAuth"),
    Certificate("for-servers", "root", LEAF + "extendedKeyUsage=serverAuth"),
    Certificate("for-code", "root", LEAF + "extendedKeyUsage=codeSigning"),
    Certificate("for-certificates", "root", CA),
    Certificate("mail-ca", "root", CA + "extendedKeyUsage=emailProtection"),
    Certificate("under-mail-ca", "mail-ca"),
    # Another CA with the same names.
    Certificate("twin-root", None, CA, subject="/O=Corp/CN=root"),
    Certificate("under-twin", "twin-root"),
    Certificate("twin-middle", "twin-root", CA, subject="/O=Corp/CN=middle"),
    Certificate("v1-twin-below", "twin-middle", ""),
    Certificate("v1-under-twin", "twin-root", ""),
    # Strength.
    Certificate("rsa-root", None, CA, key="rsa:2048", signing="-md sha1"),
    Certificate("rsa", "rsa-root", key="rsa-root"),
    Certificate("pss", "rsa-root", signing=PSS),
    Certificate("pss-sha1", "rsa-root", signing=PSS + " -md sha1"),
    Certificate("sha1", "root", signing="-md sha1"),
    Certificate("sha1-ca", "root", CA, signing="-md sha1"),
    Certificate("under-sha1-ca", "sha1-ca"),
    Certificate("short-root", None, CA, key="rsa:1024"),
    Certificate("under-short-root", "short-root"),
]}

# A row has the certificates that a peer presents, and after the colon those of the CA file.
ACCEPTED = [
    "plain: root",
    "plain root: root",
    "below middle: root",
    "below: middle root",
    "deep middle lower: root",
    "deep lower: middle root",
    "below middle self-signed: root",
    "marked-as-ca: root",
    "leaf-with-length: root",
    "v1: root",
    "v1-below middle: root",
    "under-v1-root: v1-root",
    "under-implied-root: implied-root",
    "self-signed: self-signed",
    "self-signed-ca: root self-signed-ca",
    "edwards: ed25519-root",
    "policy: root",
    "with-policy policy-ca: root",
    "without-policy policy-ca: root",
    "crl-point: root",
    "inside name-ca: root",
    "within-length last-ca: root",
    "within-root-length: last-root",
    "plain: old-root root",
    "below: old-middle middle root",
    "below old-middle: middle root",
    "under-twin: root twin-root",
    "rsa: rsa-root",
    "pss: rsa-root",
]
REFUSED = [
    "expired: root",
    "v1-expired: root",
    "early: root",
    "under-expired-ca expired-ca: root",
    "under-expired-root: expired-root",
    "below: middle old-root",
    "self-signed-expired: self-signed-expired",
    "below: root",
    "self-signed: root",
    "self-signed-twin: self-signed-ca",
    "under-twin twin-root: root",
    "v1-under-twin: root",
    "v1-twin-below twin-middle twin-root: middle root",
    "for-code: root",
    "for-certificates: root",
    "under-mail-ca mail-ca: root",
    "unknown-critical: root",
    "other-company name-ca: root",
    "v1-other-company: name-ca root",
    "other-common-name name-ca: root",
    "other-domain name-ca: root",
    "excluded-domain name-ca: root",
    "other-network name-ca: root",
    "other-uri name-ca: root",
    "outside-of-root under-name-root: name-root",
    "outside-of-root: under-name-root name-root",
    "beyond-length within-length last-ca: root",
    "beyond-length: within-length last-ca root",
    "beyond-root-length within-root-length: last-root",
    "under-leaf plain: root",
    "under-leaf: plain",
    "under-leaf-with-length leaf-with-length: root",
    "under-v1 v1: root",
    "under-implied-middle implied-middle: root",
    "under-crl-ca crl-ca: root",
    "sha1: root",
    "pss-sha1: rsa-root",
    "under-sha1-ca sha1-ca: root",
    "under-short-root: short-root",
]
ONLY_OF_CLIENTS = ["for-clients: root"]
ONLY_OF_SERVERS = ["for-servers: root"]
# Redis needs a root in the CA file, and tries only the first CA with a matching name.
ONLY_BY_SLOTWARD = [
    "below: middle",
    "plain: plain",
    "v1-twin-below: middle root twin-middle twin-root",
]


class Files:
    """Makes each certificate when it is first needed."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        (self.folder / "ca.conf").write_text(CONFIGURATION)
        (self.folder / "issued").touch()

    def _openssl(self, words):
        done = subprocess.run(["openssl", *words.split()], cwd=self.folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    def _issue(self, it):
        key = f"-key {self.key(it.key).name}" if it.key in CERTIFICATES else f"-newkey {it.key}"
        subject = it.subject or f"/O=Corp/CN={it.name}"
        self._openssl(f"req -new {key} -nodes -subj {subject} -keyout {it.name}.key -out {it.name}.csr")
        signer = f"-cert {self.certificate(it.issuer).name}" if it.issuer else "-selfsign"
        (self.folder / "extensions").write_text(it.extensions)
        extensions = "-extfile extensions" if it.extensions else ""
        self._openssl(f"ca -batch -notext -config ca.conf -in {it.name}.csr -out {it.name}.crt {signer} "
                      f"-keyfile {it.issuer or it.name}.key {extensions} {it.signing}")

    def certificate(self, name):
        path = self.folder / f"{name}.crt"
        if not path.exists():
            self._issue(CERTIFICATES[name])
        return path

    def key(self, name):
        return self.certificate(name).with_suffix(".key")

    def bundle(self, names):
        """A file with the certificates of these space-separated names."""
        path = self.folder / ("+".join(names.split()) + ".pem")
        if not path.exists():
            path.write_text("".join(self.certificate(name).read_text() for name in names.split()))
        return path

    def identity(self, names):
        """(chain, key) of the first of these space-separated names."""
        return self.bundle(names), self.key(names.split()[0])
