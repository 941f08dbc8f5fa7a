"""Runs `story.py` in a new OpenStack lab. Needs root.

    suite.py TRESOR [PART…]

With LAB=DIR, the lab in that directory is used, or made and kept. That spares its boot while you work on one part.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

LAB = Path(__file__).with_name("lab.sh")
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "tresor")


def main(program, *parts):
    kept = os.environ.get("LAB")
    folder = Path(kept or tempfile.mkdtemp(prefix="tresor-openstack-"))
    try:
        if not (folder / "pid").exists():
            subprocess.run([LAB, "up", folder, CACHE / "openstack"], check=True)
        for source in Path(program), CACHE / "servers/conda/bin/minio":
            (folder / "share" / source.name).unlink(missing_ok=True)
            shutil.copy(source, folder / "share")
        shutil.copytree(CACHE / "files-image", folder / "share/files-image", dirs_exist_ok=True)
        story = ["python3", "-B", "-u", "/opt/tresor/tests/openstack/story.py", *parts]
        return subprocess.run([LAB, "run", folder, *story]).returncode
    finally:
        if not kept:
            subprocess.run([LAB, "down", folder], check=True)
            subprocess.run(["rm", "-rf", "--one-file-system", folder], check=True)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
