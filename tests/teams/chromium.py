"""Drives Chromium over its debugging pipe."""

import json
import os
import shutil
import subprocess

from tenants import start, until


class Chromium:
    def __init__(self):
        options = "--headless --remote-debugging-pipe --disable-gpu --no-sandbox --disable-background-networking --ignore-certificate-errors"
        program = shutil.which("chromium") or "chromium-headless-shell"
        words = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "-", program, *options.split(), f"--user-data-dir={os.getcwd()}/profile"]
        self.process, self.session = start(*words, stdin=subprocess.PIPE, stdout=subprocess.PIPE), {}
        self.session = self.call("Target.attachToTarget", flatten=True, **self.call("Target.createTarget", url="about:blank"))

    def call(self, method, **params):
        self.process.stdin.write(json.dumps({"id": 1, "method": method, "params": params} | self.session).encode() + b"\0")
        self.process.stdin.flush()
        while "id" not in (answer := json.loads(b"".join(iter(lambda: self.process.stdout.read(1) or b"\0", b"\0")))):
            pass
        return answer.get("result", {})

    def eval(self, code):
        return self.call("Runtime.evaluate", expression=code).get("result", {}).get("value")

    def reads(self, text):
        loaded_text = "document.readyState === 'complete' ? document.body.innerText : ''"
        try:
            until(f"the page shows {text}", lambda: text in (self.eval(loaded_text) or ""))
        except AssertionError as error:
            error.add_note(f"{self.eval('location.href')} shows: {self.eval('document.body.innerText')}")
            raise

    def click(self, text):
        self.reads(text)
        self.eval(f"[...document.querySelectorAll('a, button')].find((one) => one.innerText === {json.dumps(text)}).click()")
