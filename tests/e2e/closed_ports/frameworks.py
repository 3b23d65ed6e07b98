"""Servers as their frameworks' tutorials write them, which listen on all addresses."""

import shutil
import subprocess
from pathlib import Path

from tests.support.machines.cache import cached

PORTS = {"express": 3000, "spring": 8080, "go": 8090}
_SOURCES = Path(__file__).with_name("servers")
# The folder has its runtimes too, because a booted host has neither Node.js nor Java.
_BUILD = """
(cd go && CGO_ENABLED=0 GOTOOLCHAIN=local go build -buildvcs=false -o hello)
(cd express && npm install --engine-strict --loglevel error --no-audit --no-fund --ignore-scripts)
node=$(readlink -f "$(command -v node)")
cp "$node" $(ldd "$node" | awk '/libatomic|libstdc|libgcc/ {print $3}') express
cd spring
mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=lib
javac --release 25 -cp 'lib/*' -d classes Main.java
jlink --add-modules java.se,jdk.unsupported --output runtime
"""


def built():
    def build(folder):
        shutil.copytree(_SOURCES, folder)
        subprocess.run(["sh", "-ec", _BUILD], cwd=folder, check=True)

    sources = [path.read_bytes() for path in sorted(_SOURCES.glob("*/*"))]
    return cached("frameworks", (_BUILD, sources), build)


def commands(folder):
    java = f"{folder}/spring/runtime/bin/java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx192m"
    node = f"/usr/bin/env LD_LIBRARY_PATH={folder}/express {folder}/express/node"
    return {
        "express": f"{node} {folder}/express/main.js",
        "spring": f"{java} -cp '{folder}/spring/classes:{folder}/spring/lib/*' hello.Main",
        "go": f"{folder}/go/hello",
    }
