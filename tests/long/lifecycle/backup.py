"""`backup --follow` under a supervisor."""

from support import harness

from .faults import Fault, require
from .member import spawn


class Backup:
    def __init__(self, site):
        self.site, self.log_path = site, site.folder / "backup.log"
        self.process = None
        self.start()

    def start(self):
        self.stop()
        self.process = spawn([harness.BINARY, "backup", self.site.folder / "store", "--follow", "--every", 1,
                              *self.site.tools.connection(self.site.groups[0])], self.log_path)

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def progress(self):
        return self.log_path.read_text().count("can be restored")

    def require_progress(self, since):
        """It may exit, because its supervisor would notice that. It may not run without backing up."""
        def goes_on():
            if self.process.poll() is not None:
                self.site.note(f"restart the backup, which exited with {self.process.returncode}")
                self.start()
            assert self.progress() > since, self.log_path.read_text()[-200:]
            return True
        try:
            require("backup-goes-on", "another increment", goes_on)
        except Fault as fault:
            self.site.record(fault)
            self.start()
