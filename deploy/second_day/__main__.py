"""Starts Kubernetes and runs the stories. It is PID 1, so its exit kills all other processes."""

import os
import sys
import threading
import time
from pathlib import Path

from . import control_plane, name_server, network
from .kubelet import Kubelet
from .stories import STORIES


def end_with_thread(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    os._exit(1)


def main(names: list[str]) -> None:
    if os.getpid() != 1:
        sys.exit("run deploy/try-second-day instead: this program changes its network and mounts")
    if unknown := set(names) - STORIES.keys():
        sys.exit(f"there is no story {', '.join(unknown)}: choose from {', '.join(STORIES)}")
    threading.excepthook = end_with_thread
    print(f"The logs are in {Path('logs').resolve()}.")
    network.create()
    control_plane.start()
    threading.Thread(target=name_server.serve, daemon=True).start()
    kubelet = Kubelet()
    for name in names or STORIES:
        began = time.monotonic()
        STORIES[name](kubelet)
        print(f"{name}: passed, {time.monotonic() - began:.0f} s")


main(sys.argv[1:])
