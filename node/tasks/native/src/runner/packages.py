"""Creates the virtual environment into which an interactive job installs packages. See packages.rs."""

import importlib.util
import sys
import sysconfig
import venv
from pathlib import Path

OFFLINE = (
    "mesh30k: this job has no network, so pip can install only local files; "
    "start it with --allow-network, or add the package to its environment"
)
NO_PIP = (
    "mesh30k: the job's environment has no pip; add pip to it and start the job with --allow-network, "
    "or add the package itself"
)

own, network = sys.argv[1:]
venv.create(own, symlinks=True)
packages = Path(own, "lib", "python%d.%d" % sys.version_info[:2], "site-packages")

# Only the interpreter that pip runs in reads this file.
lines = ["import site; site.addsitedir(%r)" % sysconfig.get_path("purelib")]
if network == "offline":
    lines.append("import mesh30k_offline")
    note = "import sys\nif 'install' in sys.argv:\n    print(%r, file=sys.stderr)\n" % OFFLINE
    (packages / "mesh30k_offline.py").write_text(note)
    Path(own, "pip.conf").write_text("[global]\nretries = 0\n")
(packages / "mesh30k.pth").write_text("\n".join(lines) + "\n")

if importlib.util.find_spec("pip") is None:
    (packages / "pip.py").write_text("raise (SystemExit if __name__ == '__main__' else ImportError)(%r)\n" % NO_PIP)
print(packages)
