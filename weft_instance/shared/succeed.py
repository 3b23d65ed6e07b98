"""A script that starts the new process in a hot restart of an instance that a shared proxy runs.

`stand_in.sh` runs it in the instance's unit, with the successor's command. Its environment is the input.
"""

import json
import os
import sys

from sidecar.lifecycle import successor

PROXY = 3  # the stand-in's descriptor

if __name__ == "__main__":
    environment = successor.merge_environment(json.load(sys.stdin), os.environ)
    os.write(PROXY, b"started %d\n" % successor.start(sys.argv[1:], environment))
