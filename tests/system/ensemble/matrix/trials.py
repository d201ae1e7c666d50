"""Runs several trials at once, because they mostly wait. Keeps their scores, and Apache's also in a file."""

import json
import threading
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from tests.system.ensemble.matrix import trial

APACHE = "AAA"


class Trials:
    def __init__(self, new_curator_host, parallel, apache_file=None):
        self.new_curator_host, self.pool = new_curator_host, ThreadPoolExecutor(parallel)
        self.lock = threading.Lock()  # protects the following fields and the file
        self.futures = defaultdict(list)  # by the ensemble's word and the fault's name
        self.file = apache_file and Path(apache_file)
        self.saved = json.loads(self.file.read_text()) if self.file and self.file.exists() else {}
        for fault, runs in self.saved.items():
            for scores in runs:
                self.futures[APACHE, fault].append(done := Future())
                done.set_result([trial.Score(*score) for score in scores])

    def close(self):
        """Waits for the trials that have begun, so that they thaw their disks."""
        self.pool.shutdown(cancel_futures=True)

    def scores(self, words, fault, count):
        """Returns the scores of the first `count` trials, for each ensemble in `words`. Runs those that are missing."""
        with self.lock:
            for word in words:
                futures = self.futures[word, str(fault)]
                futures += [self.pool.submit(self._run, word, fault) for _ in range(count - len(futures))]
        return [[future.result() for future in self.futures[word, str(fault)][:count]] for word in words]

    def finished(self, word, fault):
        """Returns the scores of all trials that have ended well."""
        futures = self.futures[word, str(fault)]
        return [each.result() for each in futures if each.done() and not each.cancelled() and not each.exception()]

    def _run(self, word, fault):
        scores = trial.run(word, fault, self.new_curator_host)
        if word == APACHE and self.file:
            with self.lock:
                self.saved.setdefault(str(fault), []).append(scores)
                self.file.write_text(json.dumps(self.saved))
        return scores
