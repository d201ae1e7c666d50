"""Gives a process a wall clock that the test can step. Its monotonic clock stays as it is."""

import os
import subprocess
import time
from pathlib import Path

DAY = 86_400
# The offset in seconds is the target of a symbolic link, which changes atomically.
SOURCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    char offset[24] = {0};
    if (clock == CLOCK_REALTIME && readlink(getenv("CLOCK_OFFSET"), offset, sizeof offset - 1) > 0) time->tv_sec += atol(offset);
    return result;
}
"""


class Clock:
    """`environment` has the variables for the process."""

    def __init__(self, folder, name="clock"):
        library, self.link = Path(folder, "clock.so"), Path(folder, name)
        if not library.exists():
            subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SOURCE, text=True, check=True)
        self.environment = {"LD_PRELOAD": str(library), "CLOCK_OFFSET": str(self.link)}

    def set(self, seconds_ahead):
        os.symlink(str(seconds_ahead), new := self.link.with_suffix(".new"))
        new.replace(self.link)
        # The loader only warns if it cannot load the library.
        before = int(time.time())
        shown = int(subprocess.check_output(["date", "+%s"], env=os.environ | self.environment))
        assert before <= shown - seconds_ahead <= time.time(), "the clock has not changed"
