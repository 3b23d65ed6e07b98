"""The stand-in runs this for a hot restart, with the successor's command. Its environment is the input."""

import json
import os
import sys

from sidecar.lifecycle import successor

PROXY = 3  # the stand-in's descriptor

if __name__ == "__main__":
    environment = successor.merge_environment(json.load(sys.stdin), os.environ)
    os.write(PROXY, b"started %d\n" % successor.start(sys.argv[1:], environment))
