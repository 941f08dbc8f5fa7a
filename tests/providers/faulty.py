#!/usr/bin/env python3
"""The example provider with the fault that the file `fault` in its directory names. It answers `ranges`, in two pages."""

import json
import os
import runpy
import shutil
import sys
import time
from pathlib import Path

example = runpy.run_path(Path(__file__).with_name("example"))
run, bitmaps = example["run"], example["bitmaps"]


class Faulty(example["Example"]):
    def answer(self, request):
        if request["verb"] == "hello":
            self.fault = Path(request["settings"]["directory"], "fault").read_text()
        if request["verb"] == "create":
            (self.directory.parent / "create.json").write_text(json.dumps(request))
        answer = super().answer(request)
        how, _, verb = self.fault.partition(" ")
        if verb == request["verb"]:
            print("the array is on fire; password hunter2", file=sys.stderr, flush=True)
            if how == "dies":
                os._exit(3)
            if how == "hangs":
                time.sleep(3600)
            if how == "waits":
                (self.directory / "waiting").touch()
                sys.stdin.read()
                sys.exit()
            if how == "fails":
                return {"error": {"kind": "cancelled", "message": "the array is on fire"}}
            print("the array is on fire" if how == "babbles" else json.dumps(answer | {"id": request["id"]}), flush=True)
        return answer

    def begin(self, request):
        parent, image = request["parent"], self.images(request["machine"])[0]
        if parent and self.fault == "trusts-names":
            parent["token"] = next((name.split(".")[1] for name in bitmaps(image) if name.startswith(parent["mark"])), "")
        if self.fault == "drops-others":
            for mark in self.marks(request)["marks"]:
                if mark[:39] != request["mark"][:39]:
                    self.forget(request | {"mark": mark})
        offer = super().begin(request)
        self.disks = {disk["name"]: dict(disk) for disk in offer["disks"]}
        for disk in offer["disks"]:
            disk["allocation"] = "ranges"
            if "bitmap" in disk["changes"] or parent and self.fault == "ignores-lost-marks":
                disk["changes"] = {"since": "0" * 32 if self.fault == "wrong-parent" else parent["point"], "ranges": True}
            disk["size"] += 512 * (self.fault == "wrong-size")
        return offer | {"one_moment": self.fault != "loose", "reason": "hunter2", "files": [str(self.directory / "fault")]}

    def export(self, image, number, options):
        if self.fault == "no-snapshot":
            image = "json:" + json.dumps({"file": {"filename": str(image), "locking": "off"}})
        return super().export(image, number, options)

    def ranges(self, request):
        disk, start, is_changed = self.disks[request["disk"]], request["offset"], request["kind"] == "changed"
        until = disk["size"] if start else disk["size"] // 2
        node = f"driver=nbd,server.type=unix,server.path={disk['nbd']['socket']}"
        if self.fault == f"nothing-{request['kind']}" or is_changed and "bitmap" not in disk["changes"]:
            return {"ranges": [], "until": until}
        if is_changed:
            node += f",x-dirty-bitmap=qemu:dirty-bitmap:{disk['changes']['bitmap']}"
        extents = json.loads(run("qemu-img", "map", "--output=json", f"--start-offset={start}", f"--max-length={until - start}", "--image-opts", node))
        ranges = [[extent["start"], extent["length"]] for extent in extents if extent["data"] != is_changed]
        return {
            "stalls": {"ranges": [], "until": start},
            "outside": {"ranges": [[disk["size"], 1]], "until": until},
            "misspelt": {"extents": ranges, "until": until},
            "everything": {"ranges": [[start, until - start]], "until": until},
            "first-page": {"ranges": ranges, "until": disk["size"] if is_changed else until},
        }.get(self.fault, {"ranges": ranges, "until": until})

    def end(self, request):
        return super().end(request) | {"unsteady": {"steady": None}, "no-snapshot": {"steady": True}}.get(self.fault, {})

    def create(self, request):
        assert Path(request["files"]["fault"]).exists()
        if self.fault == "replaces":
            shutil.rmtree(self.path(request["name"]), ignore_errors=True)
        return super().create(request)

    def clean_up(self):
        if self.fault == "untidy":
            self.begun = None
        super().clean_up()


Faulty().serve()
