"""What the driver needs to know about an application."""

from abc import ABC, abstractmethod


class Application(ABC):
    # The keys of zoo.cfg and the four-letter commands that it needs.
    config = {}
    four_letters = ()
    # False if its client opens a new session after each lost connection, and lets the old one expire.
    resumes_sessions = True

    def __init__(self, site):
        self.site = site

    @abstractmethod
    def install(self):
        """Downloads the application. After this call, there is no network but loopback."""

    @abstractmethod
    def start(self):
        """Starts its processes, and prepares for `write`."""

    @abstractmethod
    def write(self, number):
        """Does one piece of work, and returns when that is acknowledged. Raises `Unavailable` if it may have failed.
        It runs in a thread of its own, beside all the methods below."""

    @abstractmethod
    def read(self):
        """Returns the numbers that the application has stored. May raise `Unavailable`."""

    @abstractmethod
    def leaders(self):
        """Maps each elected role to a value that changes with each election, or to None while nobody has the role."""

    @abstractmethod
    def fail_over(self):
        """Kills the application's own leaders, and checks that others take over. Then starts the killed ones again."""


class Unavailable(Exception):
    """The application has reported an error, or has not answered."""
