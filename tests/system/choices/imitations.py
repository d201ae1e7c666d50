"""Lets a server see another machine than the real one."""

import subprocess

HEADER = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
"""


def written(files):
    """The options of launch.py that write these files."""
    return [word for path, text in files.items() for word in ("--write", path, f"{text}\n")]


def preloaded(folder, source):
    """The variables that put the functions in `source` before those of the C library. `NEXT(name)` is the original."""
    library = folder / "imitation.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=HEADER + source, text=True, check=True)
    return {"LD_PRELOAD": str(library)}
