"""A fresh Debian that has booted: debootstrap's folder, with systemd as the first process of namespaces of its own. It
reaches nothing outside, and what is changed in it is gone with it."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess

from support import harness

# What a small server has anyway, and what the packages recommend: no network is there to fetch it.
PACKAGES = ["systemd", "systemd-sysv", "dbus", "redis-tools", "logrotate", "procps", "rpm"]
# Of mounts, processes, cgroups, host names, messages and networks.
NAMESPACES = ["-m", "-p", "-C", "-u", "-i", "-n"]
CGROUPS = [pathlib.Path("/sys/fs/cgroup/unified"), pathlib.Path("/sys/fs/cgroup")]

BOOT = """
mount --make-rprivate /
mount -t tmpfs tmpfs /mnt && mkdir /mnt/upper /mnt/work /mnt/root
mount -t overlay overlay -o "lowerdir=$0,upperdir=/mnt/upper,workdir=/mnt/work" /mnt/root
cd /mnt/root
mkdir -p packages .outside
mount --bind -o ro "$1" packages
mount -t proc proc proc
mount -t tmpfs tmpfs sys && mkdir -p sys/fs/cgroup && mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in run tmp dev; do mount -t tmpfs tmpfs $folder; done
mkdir dev/pts dev/shm
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx; ln -s /proc/self/fd dev/fd
ip link set lo up
pivot_root . .outside
umount -l .outside
exec env -i container=slotward PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=console
"""


def why_not():
    """Why no container can be had here, if so."""
    if os.geteuid() != 0:
        return "only root can make namespaces"
    for tool in ("debootstrap", "unshare", "nsenter", "ip"):
        if not shutil.which(tool):
            return f"{tool} is not installed"
    if not any((folder / "cgroup.procs").exists() for folder in CGROUPS):
        return "there is no cgroup2, which systemd needs"
    return None


def base(release="bookworm", packages=PACKAGES):
    """The folder that containers begin with. It is made once."""
    folder = harness.ROOT / "target/debian" / release
    if not (folder / ".complete").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.parent.mkdir(parents=True, exist_ok=True)
        log = folder.with_suffix(".log")
        with open(log, "wb") as out:
            done = subprocess.run(
                ["debootstrap", "--variant=minbase", f"--include={','.join(packages)}", release, folder],
                stdout=out, stderr=out)
        assert done.returncode == 0, log.read_text()[-2000:]
        (folder / ".complete").touch()
    return folder


class Container(contextlib.AbstractContextManager):
    """One of them, with a folder of packages at /packages."""

    def __init__(self, packages, folder, root=None):
        self.log = pathlib.Path(folder) / "container.log"
        parent = next(folder for folder in CGROUPS if (folder / "cgroup.procs").exists())
        self.cgroup = parent / f"slotward-{os.getpid()}-{id(self)}"
        self.cgroup.mkdir()
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                ["unshare", "--kill-child", "-f", *NAMESPACES, "sh", "-ec", BOOT, root or base(), packages],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=self._confined)
        harness.eventually(self._is_up, "the container to boot", 60)

    def _confined(self):
        harness._die_with_us()
        (self.cgroup / "cgroup.procs").write_text(str(os.getpid()))

    def _first(self):
        """The process that is the first one inside."""
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        return children[0] if children else None

    def _is_up(self):
        assert self.process.poll() is None, self.log.read_text()[-2000:]
        return self._first() and self.run("systemctl is-system-running", check=False).strip() == "running"

    def run(self, line, check=True):
        """What a line of a shell prints in there."""
        done = subprocess.run(
            ["nsenter", "-t", self._first(), *NAMESPACES, "env", "-i", "HOME=/root", "LC_ALL=C.UTF-8",
             "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "bash", "-c", f"cd /root; {line}"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        assert done.returncode == 0 or not check, f"{line}\n{done.stdout[-3000:]}"
        return done.stdout

    def __exit__(self, *_):
        # All others in there end with the first process.
        with contextlib.suppress(ProcessLookupError, TypeError):
            os.kill(int(self._first()), signal.SIGKILL)
        self.process.wait()
        for folder in sorted(self.cgroup.rglob("*/"), reverse=True):
            with contextlib.suppress(OSError):
                folder.rmdir()
        with contextlib.suppress(OSError):
            self.cgroup.rmdir()
