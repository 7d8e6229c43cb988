"""The packages in a fresh Debian that has booted, and docs/start/install.md as it stands. `make test-packages`
runs this: it needs root and debootstrap."""

import os
import re
import subprocess

import pytest

from support import harness
from support.container import Container, base, why_not
from support.harness import BINARY, ROOT, eventually
from support.pages import blocks, commands

pytestmark = [pytest.mark.privileged,
              pytest.mark.skipif(why_not() is not None, reason=str(why_not())), pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """Folders with the packages of two versions."""
    for tool in ("rpmbuild", "dpkg-shlibdeps"):
        harness.need(tool)
    folder = tmp_path_factory.mktemp("packages")
    for version in ("1.0.0", "1.0.1"):
        done = subprocess.run([ROOT / "scripts/package.sh", BINARY, folder / version], text=True, capture_output=True,
                              env={**os.environ, "VERSION": version, "DEBEMAIL": "somebody@debian.org"})
        assert done.returncode == 0, done.stdout + done.stderr
    return folder


def test_lintian_finds_no_error(packages):
    harness.need("lintian")
    found = subprocess.run(["lintian", "--allow-root", "--tag-display-limit=0", *(packages / "1.0.0").glob("*.deb")],
                           text=True, capture_output=True)
    assert found.stderr == "" and [line for line in found.stdout.splitlines() if line.startswith("E:")] == []


def test_a_tag_becomes_a_release(tmp_path):
    # Between releases, the sources have a development version. So this tags the latest release commit.
    version = re.search(r"^## (\d+\.\d+\.\d+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1]
    find_commit = ["git", "log", "-1", "--format=%H", "--", f"tests/persistence/releases/{version}.tar.gz"]
    commit = subprocess.check_output(find_commit, cwd=ROOT, text=True).strip()
    clone, out = tmp_path / "clone", tmp_path / "out"
    subprocess.run(["git", "clone", "-q", ROOT, clone], check=True)
    subprocess.run(["git", "tag", "-f", f"v{version}", commit], cwd=clone, check=True)
    subprocess.run([clone / "scripts/release.sh", f"v{version}", out], env={**os.environ, "BINARY": str(BINARY)},
                   check=True)
    checked = subprocess.run(["sha256sum", "--check", "SHA256SUMS"], cwd=out, text=True, capture_output=True,
                             check=True)
    assert all(ending in checked.stdout for ending in (".deb: OK", ".rpm: OK", ".tar.gz: OK", ".tgz: OK"))
    notes = (out / "NOTES.md").read_text()
    assert "### Features" in notes and "\n## " not in notes


def test_the_archive_forms_a_cluster_on_debian_11(packages, tmp_path):
    with Container(packages / "1.0.0", tmp_path, base("bullseye", ["systemd", "redis-tools"])) as debian:
        assert " 2.31" in debian.run("ldd --version")
        debian.run("tar -xzf /packages/slotward-*-linux.tar.gz -C /usr/local --strip-components 1 --no-same-owner")
        assert "16384 slots" in debian.run("/usr/local/bin/slotward cluster up")
        debian.run("redis-cli -c -p 7000 set greeting hello")
        assert debian.run("redis-cli -c -p 7001 get greeting").strip() == "hello"
        debian.run("/usr/local/bin/slotward cluster down")
        for section, _, lines in blocks("install"):
            if section == "Tarball" and lines[0].startswith("# example"):
                debian.run(" && ".join(lines[1:]))
        assert debian.run("redis-cli ping").strip() == "PONG"


def test_the_page_works_as_it_stands(packages, tmp_path):
    run = 0
    with Container(packages / "1.0.0", tmp_path) as debian:
        for section, language, lines in blocks("install"):
            if language != "sh" or lines[0].startswith("# example") or section == "With cargo":
                continue
            for command, comment in commands(lines):
                wanted = re.search(r"wait for (\S+)", comment)
                if wanted:
                    eventually(lambda: wanted[1] in debian.run(command, check=False), command)
                else:
                    debian.run(command)
                run += 1
    assert run > 10


def test_installing_starts_nothing_and_removing_keeps_data(packages, tmp_path):
    with Container(packages, tmp_path) as debian:
        debian.run("apt-get install -y /packages/1.0.0/slotward_*.deb")
        for unit in ("slotward", "slotward-sentinel"):
            assert debian.run(f"systemctl is-active {unit}; systemctl is-enabled {unit}", check=False).split() == \
                ["inactive", "disabled"]
        debian.run("systemd-analyze verify slotward.service slotward-sentinel.service")
        # 10 is worst; what systemd calls OK ends below 4.
        debian.run("systemd-analyze security --threshold=40 slotward.service slotward-sentinel.service")
        debian.run("cd /usr/share/slotward && test -s config/database.conf && test -s prometheus/rules.yml")
        debian.run("zcat /usr/share/man/man1/slotward-cluster-form.1.gz | grep -q masters")
        assert "cluster" in debian.run(
            "source /usr/share/bash-completion/completions/slotward; COMP_WORDS=(slotward clu); COMP_CWORD=1; "
            "_slotward slotward clu slotward; echo ${COMPREPLY[@]}")

        debian.run("systemctl enable --now slotward && redis-cli set greeting hello")
        assert debian.run("stat -c '%U %a' /var/lib/slotward /etc/slotward/slotward.conf").split() == \
            ["slotward", "700", "root", "640"]
        debian.run("apt-get purge -y slotward")
        assert not debian.run("pgrep -x slotward || true") and "dump.rdb" in debian.run("ls /var/lib/slotward")
        debian.run("apt-get install -y /packages/1.0.1/slotward_*.deb")
        assert debian.run("systemctl is-active slotward", check=False).strip() == "inactive"
        debian.run("systemctl start slotward")
        assert debian.run("redis-cli get greeting").strip() == "hello"


# A group on one machine: the services are the master and the sentinel, a process by hand is the replica.
GROUP = """
cat > /etc/slotward/sentinel.conf <<'END'
port 26379
peers 127.0.0.1:26379
END
echo 'sentinels 127.0.0.1:26379' >> /etc/slotward/slotward.conf
systemctl start slotward-sentinel slotward
"""
REPLICA = "slotward server --port 7001 --dir /tmp/replica --sentinels 127.0.0.1:26379 --daemonize yes"
INSTALL = {
    "deb": "apt-get install -y /packages/{}/slotward_*.deb",
    "rpm": "rpm -U --nodeps /packages/{}/slotward-[0-9]*.rpm",
}


@pytest.mark.parametrize("kind", INSTALL)
def test_an_upgrade_hands_the_master_over_first(packages, tmp_path, kind):
    with Container(packages, tmp_path) as debian:
        debian.run(INSTALL[kind].format("1.0.0"))
        debian.run(GROUP)
        def replication():
            return debian.run("redis-cli info replication")

        master = "redis-cli -p 26379 sentinel get-master-addr-by-name mymaster"
        eventually(lambda: "6379" in debian.run(master), "the sentinel to know its master")
        debian.run("mkdir /tmp/replica")
        debian.run(REPLICA)
        eventually(lambda: "state=online" in replication(), "a replica that follows")
        debian.run("redis-cli set greeting hello")
        before = debian.run("systemctl show -P MainPID slotward slotward-sentinel").split()

        said = debian.run(INSTALL[kind].format("1.0.1"))
        assert "did not start" not in said, said
        after = debian.run("systemctl show -P MainPID slotward slotward-sentinel").split()
        assert "0" not in after and not set(before) & set(after), "both run anew"
        assert "role:master" in debian.run("redis-cli -p 7001 info replication")
        eventually(lambda: "master_link_status:up" in replication(), "the old master follows")
        assert debian.run("redis-cli get greeting").strip() == "hello"

        debian.run("touch /etc/slotward/no-restart")
        backwards = INSTALL[kind].replace("-U", "-U --oldpackage").replace("-y", "-y --allow-downgrades")
        debian.run(backwards.format("1.0.0"))
        assert debian.run("systemctl show -P MainPID slotward slotward-sentinel").split() == after, "as was asked for"
        if kind == "rpm":
            debian.run("rpm -e slotward")
            assert "dump.rdb" in debian.run("ls /var/lib/slotward")
            assert debian.run("systemctl is-active slotward", check=False).strip() == "inactive"


@pytest.mark.timeout(3600)
def test_cargo_installs_a_program_that_forms_a_cluster(tmp_path):
    """What the page says of cargo, from a clone."""
    harness.need("cargo")
    tools = {"CARGO_HOME": os.path.expanduser("~/.cargo"), "RUSTUP_HOME": os.path.expanduser("~/.rustup")}
    environment = {**tools, **os.environ, "CARGO_INSTALL_ROOT": str(tmp_path), "HOME": str(tmp_path),
                   "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    port, sentinel = harness.free_port(), harness.free_port()
    options = f"--port {port} --sentinel-port {sentinel} --masters 1 --replicas 0 --sentinels 1"
    lines = [line for section, _, lines in blocks("install") if section == "With cargo" for line in lines]
    try:
        for command, _ in commands(lines):
            command = command.replace(" URL ", f" file://{ROOT} ").replace("cluster up", f"cluster up {options}")
            done = subprocess.run(["bash", "-c", command], cwd=tmp_path, env=environment, text=True,
                                  capture_output=True)
            assert done.returncode == 0, done.stdout + done.stderr
        version = subprocess.run([tmp_path / "bin/slotward", "--version"], text=True, capture_output=True).stdout
        commit = subprocess.run(["git", "log", "-1", "--format=%h"], cwd=ROOT, text=True, capture_output=True).stdout
        assert commit.strip() in version
    finally:
        subprocess.run([tmp_path / "bin/slotward", "cluster", "down"], cwd=tmp_path, capture_output=True)
