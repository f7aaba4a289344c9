"""Controls headless Chromium through the DevTools protocol, using only the standard library."""

import base64
import json
import os
import select
import subprocess
import tempfile
import time

TIMEOUT = 60
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, "/": 191, " ": 32}
# The tests run as root, which Chromium's sandbox refuses. No host name resolves.
FLAGS = [
    "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--no-proxy-server", "--hide-scrollbars",
    "--disable-background-networking", "--disable-component-update", "--disable-sync", "--remote-debugging-pipe",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE *.localhost",
]


class ProtocolError(Exception):
    pass


def wait_for(description, probe):
    """Calls `probe` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.1)
    return value


class Browser:
    """One tab. `requests` collects every requested URL, and `errors` every exception, dialog and policy violation."""

    def __init__(self, *flags):
        self.home = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        # Chromium reads commands from descriptor 3 and writes to descriptor 4.
        launcher = ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh"]
        self.process = subprocess.Popen(
            [*launcher, *FLAGS, *flags, f"--user-data-dir={self.home.name}"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={**os.environ, "HOME": self.home.name},
        )
        self.buffer, self.last_id, self.session = b"", 0, None
        self.requests, self.errors = [], []
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ["Page", "Runtime", "Network", "Log"]:
            self.call(f"{domain}.enable")
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # Chromium exits when its pipe closes.
        self.process.stdin.close()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
        self.home.cleanup()

    def call(self, method, **params):
        self.last_id += 1
        session = {"sessionId": self.session} if self.session else {}
        self.process.stdin.write(json.dumps({"id": self.last_id, "method": method, "params": params, **session}).encode() + b"\0")
        self.process.stdin.flush()
        while (message := self.receive()).get("id") != self.last_id:
            self.record(message.get("method"), message.get("params"))
        if "error" in message:
            raise ProtocolError(f"{method}: {message['error']}")
        return message["result"]

    def receive(self):
        while b"\0" not in self.buffer:
            assert select.select([self.process.stdout], [], [], TIMEOUT)[0], f"Chromium does not respond; errors: {self.errors}"
            data = os.read(self.process.stdout.fileno(), 1 << 20)
            assert data, "Chromium has exited"
            self.buffer += data
        message, self.buffer = self.buffer.split(b"\0", 1)
        return json.loads(message)

    def record(self, event, params):
        if event == "Network.requestWillBeSent":
            # Chromium's own icon in a date field is a data URL.
            if not params["request"]["url"].startswith("data:"):
                self.requests.append(params["request"]["url"])
        elif event in ("Runtime.exceptionThrown", "Page.javascriptDialogOpening"):
            self.errors.append(params)
        elif event == "Log.entryAdded" and params["entry"]["source"] == "security":
            self.errors.append(params["entry"]["text"])

    def evaluate(self, expression):
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, f"{expression}: {result}"
        return result["result"].get("value")

    def wait(self, expression):
        def probe():
            try:
                return self.evaluate(expression)
            except ProtocolError:  # The tab is between two documents.
                return None

        try:
            return wait_for(expression, probe)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.evaluate('location.href')}\n{self.evaluate('document.body.innerText')}") from None

    def wait_text(self, selector, text):
        """Waits until an element that matches `selector` contains `text`."""
        self.wait(f"[...document.querySelectorAll({json.dumps(selector)})].some((e) => e.textContent.includes({json.dumps(text)}))")

    def count(self, selector):
        return self.evaluate(f"document.querySelectorAll({json.dumps(selector)}).length")

    def navigate(self, action):
        """Runs `action` and waits until it has loaded another document."""
        self.evaluate("window.isPrevious = true")
        action()
        # A sign-in link passes through a page of plain text. Only the next page's script stores the session's key.
        self.wait("""!window.isPrevious && document.readyState === 'complete' && !document.querySelector('#live:empty')
            && document.body.textContent !== 'Opening Shoal…'""")

    def open(self, url):
        self.navigate(lambda: self.call("Page.navigate", url=url))

    def click(self, selector):
        """Clicks with the mouse, so the element must be visible and not covered."""
        # A page that has reloaded itself may still lack its style sheet, which moves the element.
        self.wait("document.readyState === 'complete'")
        x, y = self.wait(f"""(() => {{
            const element = document.querySelector({json.dumps(selector)});
            element?.scrollIntoView({{ block: "center", inline: "nearest" }});
            const box = element?.getClientRects()[0];
            const point = box && [box.x + box.width / 2, box.y + box.height / 2];
            return point && element.contains(document.elementFromPoint(...point)) && point;
        }})()""")
        for kind in ["mousePressed", "mouseReleased"]:
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def follow(self, selector):
        self.navigate(lambda: self.click(selector))

    def press(self, key, shift=False):
        fields = {"key": key, "windowsVirtualKeyCode": KEY_CODES[key], "modifiers": 8 * shift}
        self.call("Input.dispatchKeyEvent", type="keyDown", text={"Enter": "\r", "/": "/", " ": " "}.get(key, ""), **fields)
        self.call("Input.dispatchKeyEvent", type="keyUp", **fields)

    def type(self, text):
        self.call("Input.insertText", text=text)

    def emulate(self, width, height, scheme, scale=1):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path, whole_page=False):
        options = {}
        width, height = self.evaluate("[innerWidth, document.documentElement.scrollHeight]")
        # Capturing beyond the viewport resizes the page briefly, and with it a shell.
        if whole_page and height > self.evaluate("innerHeight"):
            options = {"captureBeyondViewport": True, "clip": {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}}
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot", **options)["data"]))
