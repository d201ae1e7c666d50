"""Keeps an application at work, and remembers what it has acknowledged."""

import itertools
import threading

from tests.system.applications.driver.application import Unavailable

PAUSE_SECONDS = 0.1


class Writer:
    def __init__(self, application):
        self.acknowledged = []
        self.errors = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(application,), daemon=True)
        self._thread.start()

    def _run(self, application):
        for number in itertools.count():
            try:
                application.write(number)
                self.acknowledged.append(number)
            except Unavailable as error:
                self.errors.append(error)
            if self._stop.wait(PAUSE_SECONDS):
                return

    def has_reached(self, count):
        assert self._thread.is_alive(), "the writer has died of an exception"
        if len(self.acknowledged) < count and self.errors:
            raise Unavailable(self.errors[-1])
        return len(self.acknowledged) >= count

    def stop(self):
        """Does not wait for the current write, which may block until the application ends."""
        self._stop.set()
