"""Drives headless Chromium through the DevTools protocol on a pipe. Clicks and keys are real input events.

with Browser() as browser:
    browser.open("http://127.0.0.1:8080/")
    browser.click("nav a", "Tree")
    browser.wait_text("main", "zookeeper")
"""

import base64
import fcntl
import itertools
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile

from tests.system.lib.servers import die_with_parent
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-component-update",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-default-apps",
    "--disable-domain-reliability",
    "--no-proxy-server",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
    # Tests use names such as evil.test for other sites.
    "--host-resolver-rules=MAP *.test 127.0.0.1",
]
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowUp": 38, "ArrowDown": 40, "/": 191}


class Browser:
    """One tab. `problems` collects its exceptions and console messages, and `requests` the URLs that it requested."""

    def __init__(self):
        self.problems, self.requests = [], []
        self._ids, self._received, self._session = itertools.count(1), b"", None
        self._folder = tempfile.mkdtemp(prefix="zoo-test-chromium-", dir=os.environ.get("ZOO_TEST_TMP"))
        (commands, self._commands), (self._answers, answers) = os.pipe(), os.pipe()

        def prepare():
            die_with_parent()
            # Chromium reads descriptor 3 and writes descriptor 4.
            for target, source in enumerate([fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (commands, answers)], 3):
                os.dup2(source, target)

        sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
        self._process = subprocess.Popen(
            ["chromium", *FLAGS, *sandbox, f"--user-data-dir={self._folder}"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            close_fds=False,
            preexec_fn=prepare,
            start_new_session=True,
        )
        os.close(commands)
        os.close(answers)
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)
        self.resize(1280, 900)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        os.close(self._commands)
        os.close(self._answers)
        shutil.rmtree(self._folder, ignore_errors=True)

    def call(self, method, **parameters):
        message = {"id": next(self._ids), "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        while (answer := self._receive()).get("id") != message["id"]:
            self._note(answer.get("method"), answer.get("params"))
        if "error" in answer:
            raise RuntimeError(f"{method}: {answer['error']}")
        return answer["result"]

    def _receive(self):
        while b"\0" not in self._received:
            assert select.select([self._answers], [], [], WAIT_SECONDS_MAX)[0], "Chromium does not answer"
            chunk = os.read(self._answers, 1 << 20)
            assert chunk, "Chromium has exited"
            self._received += chunk
        message, self._received = self._received.split(b"\0", 1)
        return json.loads(message)

    def _note(self, event, details):
        if event == "Network.requestWillBeSent":
            self.requests.append(details["request"]["url"])
        elif event == "Log.entryAdded" and details["entry"]["level"] in ("warning", "error"):
            self.problems.append(f"{details['entry']['text']} {details['entry'].get('url', '')}")
        elif event in ("Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Page.javascriptDialogOpening"):
            self.problems.append(json.dumps(details))

    def run(self, expression):
        """The value of a JavaScript expression. Waits for a promise."""
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, f"{expression}: {result['exceptionDetails']}"
        return result["result"].get("value")

    def wait(self, expression):
        """The value of the expression as soon as it is true."""
        return wait_for(lambda: f"{expression}\n{self.text('body')}\n{self.problems}", lambda: self.run(expression))

    def open(self, url):
        """Loads a new document, even if only the fragment differs."""
        for target in ("about:blank", url):
            self.run("window.isOld = true")
            self.call("Page.navigate", url=target)
            self.wait("!window.isOld && document.readyState === 'complete'")

    def text(self, selector):
        return self.run(f"document.querySelector({json.dumps(selector)})?.innerText")

    def texts(self, selector):
        return self.run(f"[...document.querySelectorAll({json.dumps(selector)})].map((node) => node.innerText)")

    @staticmethod
    def _find(selector, text):
        return (
            f"[...document.querySelectorAll({json.dumps(selector)})]"
            f".find((node) => node.checkVisibility() && node.innerText.includes({json.dumps(text)}))"
        )

    def wait_text(self, selector, text=""):
        """Waits for a visible element that contains the text."""
        self.wait(f"Boolean({self._find(selector, text)})")

    def wait_gone(self, selector, text=""):
        self.wait(f"!{self._find(selector, text)}")

    def click(self, selector, text=""):
        """Clicks the first element that contains the text. Repeats if the layout moved it away from the pointer."""

        def hits():
            x, y = self.wait(f"""(() => {{
                const node = {self._find(selector, text)};
                if (!node) return null;
                node.scrollIntoView({{ block: "nearest" }});
                window.wasHit = false;
                addEventListener("click", (event) => {{
                    window.wasHit = node.contains(event.target);
                    if (!window.wasHit) event.preventDefault(), event.stopPropagation();
                }}, {{ capture: true, once: true }});
                const box = node.getBoundingClientRect();
                return [box.x + box.width / 2, box.y + box.height / 2];
            }})()""")
            for kind in ("mousePressed", "mouseReleased"):
                self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
            return self.run("window.wasHit")

        wait_for(f"a click hits {selector} with {text!r}", hits)

    def press(self, *keys):
        for key in keys:
            text = {"Enter": "\r", "/": "/"}.get(key, "")
            for kind in ("keyDown", "keyUp"):
                self.call("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=KEY_CODES[key], text=text)

    def type(self, text):
        self.call("Input.insertText", text=text)

    def fill(self, selector, text):
        """Replaces the content of a field."""
        self.click(selector)
        self.run("document.activeElement.select()")
        self.type(text)

    def resize(self, width, height):
        self._size = (width, height)
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def prefer(self, scheme):
        """Sets the system's color scheme to `light` or `dark`."""
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, file):
        """Saves the whole page as a PNG file."""
        self.run("new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))")
        height = max(self._size[1], self.run("document.documentElement.scrollHeight"))
        clip = {"x": 0, "y": 0, "width": self._size[0], "height": min(height, 2400), "scale": 1}
        image = self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
        os.makedirs(os.path.dirname(file), exist_ok=True)
        with open(file, "wb") as png:
            png.write(base64.b64decode(image))
