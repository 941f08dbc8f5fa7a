"""Reads rustdoc's JSON, and lists all that a program can name through the outer libraries."""

import json
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

OUTER_LIBRARIES = [
    "tresor",
    "tresor_console",
    "tresor_coordinator",
    "tresor_proto",
    "tresor_storage",
    "tresor_vocabulary",
    "tresor_worker",
]
TYPES = ("struct", "enum", "trait")


@dataclass(frozen=True)
class Item:
    """An item of one crate's JSON."""

    crate: str
    id: int


@dataclass
class Entry:
    """What one public path names."""

    item: Item
    # The kind and signature. For a type, its kind and the name of its definition.
    signature: str
    # Fields, variants, methods and implemented traits, each with its signature.
    members: dict[str, str] = field(default_factory=dict)


def render(value: Json | str | None) -> str:
    """Writes a type without lifetimes and modules, so that moving its parts changes nothing."""
    if not isinstance(value, dict):
        return "()" if value is None else "_"
    ((kind, inner),) = value.items()
    match kind:
        case "primitive" | "generic":
            return str(inner)
        case "resolved_path":
            return render_path(inner)
        case "borrowed_ref" | "raw_pointer":
            return ("&mut " if inner["is_mutable"] else "&") + render(inner["type"])
        case "tuple":
            return f"({', '.join(map(render, inner))})"
        case "slice":
            return f"[{render(inner)}]"
        case "array":
            return f"[{render(inner['type'])}; N]"
        case "impl_trait":
            traits = (bound["trait_bound"]["trait"] for bound in inner if "trait_bound" in bound)
            return "impl " + " + ".join(map(render_path, traits))
        case "dyn_trait":
            return "dyn " + " + ".join(render_path(bound["trait"]) for bound in inner["traits"])
        case "function_pointer":
            return "fn" + render_call(inner["sig"])
        case "qualified_path":
            return f"{render(inner['self_type'])}::{inner['name']}"
    raise ValueError(f"rustdoc has a new kind of type: {kind}")


def render_path(path: Json) -> str:
    name: str = path["path"].rsplit("::", 1)[-1]
    arguments = path["args"] or {}
    if "parenthesized" in arguments:
        call = arguments["parenthesized"]
        return f"{name}({', '.join(map(render, call['inputs']))}) -> {render(call['output'])}"
    angled = arguments.get("angle_bracketed", {})
    types = [render(each["type"]) for each in angled.get("args", []) if "type" in each]
    for constraint in angled.get("constraints", []):
        types.append(render(constraint["binding"].get("equality", {}).get("type")))
    return f"{name}<{', '.join(types)}>" if types else name


def render_call(signature: Json) -> str:
    inputs = ", ".join(render(type_) for _, type_ in signature["inputs"])
    return f"({inputs}) -> {render(signature['output'])}"


class Workspace:
    """The JSON of all crates in a directory."""

    def __init__(self, folder: Path, with_hidden: bool) -> None:
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in folder.glob("tresor*.json")}
        self.with_hidden = with_hidden
        self.definitions: dict[tuple[str, ...], Item] = {}
        for name, crate in self.crates.items():
            for id_, summary in crate["paths"].items():
                if summary["crate_id"] == 0 and id_ in crate["index"]:
                    self.definitions[summary["kind"], *summary["path"]] = Item(name, int(id_))
            for item in crate["index"].values():
                self.name_by_definition(crate, item["inner"])

    def name_by_definition(self, crate: Json, value: object) -> None:
        """Replaces the name under which a signature imports a type by the name of its definition."""
        if isinstance(value, dict):
            if "path" in value and (summary := crate["paths"].get(str(value.get("id")))):
                value["path"] = summary["path"][-1]
            value = list(value.values())
        if isinstance(value, list):
            for part in value:
                self.name_by_definition(crate, part)

    def data(self, item: Item) -> Json:
        data: Json = self.crates[item.crate]["index"][str(item.id)]
        return data

    def find(self, crate: str, id_: int | None) -> Item | None:
        """Finds an item's definition, which may be in another crate. Items of foreign crates have none here."""
        known = self.crates[crate]
        if str(id_) in known["index"] and id_ is not None and known["index"][str(id_)]["crate_id"] == 0:
            return Item(crate, id_)
        summary = known["paths"].get(str(id_))
        return self.definitions.get((summary["kind"], *summary["path"])) if summary else None

    def visible(self, crate: str, ids: list[int | None]) -> Iterator[tuple[Item, Json]]:
        for item in filter(None, (self.find(crate, id_) for id_ in ids)):
            data = self.data(item)
            attributes = json.dumps(data["attrs"])
            is_for_tests = any(f'\\"{name}\\"' in attributes for name in ("testing", "mutations"))
            if not is_for_tests and (self.with_hidden or "doc(hidden)" not in attributes):
                yield item, data

    def children(self, module: Item) -> Iterator[tuple[str, Item]]:
        """The names in a module, with re-exports and plain aliases resolved."""
        for item, data in self.visible(module.crate, self.data(module)["inner"]["module"]["items"]):
            use = data["inner"].get("use")
            target = self.find(module.crate, use["id"]) if use else item
            if target is None or not use and data["visibility"] != "public":
                continue
            if use and use["is_glob"]:
                yield from self.children(target)
            else:
                yield (use or data)["name"], self.without_alias(target)

    def without_alias(self, item: Item) -> Item:
        alias = self.data(item)["inner"].get("type_alias")
        path = alias and alias["type"].get("resolved_path")
        is_plain = path and (not path["args"] or self.data(item)["deprecation"])
        target = self.find(item.crate, path["id"]) if is_plain else None
        return self.without_alias(target) if target else item

    def signature(self, item: Item) -> str:
        data = self.data(item)
        ((kind, inner),) = data["inner"].items()
        match kind:
            case "function":
                return ("async fn" if inner["header"]["is_async"] else "fn") + render_call(inner["sig"])
            case "constant" | "assoc_const" | "static":
                return f"const {render(inner['type'])}"
            case "struct_field":
                return render(inner)
            case "type_alias":
                return f"type {render(inner['type'])}"
            case "variant":
                return self.shape(item.crate, inner["kind"])
            case "struct" | "enum" | "trait":
                return f"{kind} {data['name']}"
        return str(kind)

    def shape(self, crate: str, kind: Json | str) -> str:
        """The fields of a variant or a tuple struct. A private one is `_`."""
        if isinstance(kind, str):
            return "unit"
        if "tuple" in kind:
            fields = (self.find(crate, id_) for id_ in kind["tuple"])
            return f"({', '.join(self.signature(each) if each else '_' for each in fields)})"
        named = self.visible(crate, kind["struct"]["fields"])
        return "{" + ", ".join(f"{data['name']}: {self.signature(each)}" for each, data in named) + "}"

    def members(self, item: Item) -> dict[str, str]:
        ((kind, inner),) = self.data(item)["inner"].items()
        if kind not in TYPES:
            return {}
        members: dict[str, str] = {}
        ids = inner.get("variants", []) + inner.get("items", [])
        if isinstance(shape := inner.get("kind"), dict):
            if "tuple" in shape:
                members["()"] = self.shape(item.crate, shape)
            for each, data in self.visible(item.crate, shape.get("plain", {}).get("fields", [])):
                members["." + data["name"]] = self.signature(each)
        for _, data in self.visible(item.crate, inner.get("impls", [])):
            block = data["inner"]["impl"]
            if block["trait"] is None:
                ids += block["items"]
            elif not block["is_synthetic"] and not block["blanket_impl"]:
                trait = render_path(block["trait"])
                if trait not in ("StructuralPartialEq", "TrivialClone"):
                    members["impl " + trait] = ""
        return members | {data["name"]: self.signature(each) for each, data in self.visible(item.crate, ids)}

    def listing(self) -> dict[str, Entry]:
        """All public paths, the shortest first. The path of a function or macro ends in `()` or `!`."""
        entries: dict[str, Entry] = {}
        outer = (name for name in OUTER_LIBRARIES if name in self.crates)
        modules = deque((name, Item(name, self.crates[name]["root"])) for name in outer)
        while modules:
            prefix, module = modules.popleft()
            for name, item in sorted(self.children(module), key=lambda child: child[0]):
                (kind,) = self.data(item)["inner"]
                path = f"{prefix}::{name}" + {"function": "()", "macro": "!"}.get(kind, "")
                entries[path] = Entry(item, self.signature(item), self.members(item))
                if kind == "module":
                    modules.append((path, item))
        return entries
