"""Prints what the released Rust client offers and the current one doesn't, and then fails.

    rust.py RELEASED CURRENT     (folders with rustdoc's JSON of the client and the crates below it)

Each interface becomes a set of facts, such as "Tenant::rotate is fn(…) -> …". Every released fact
must still hold, whatever the versions are. Types of our other crates count as the client's own if
it exports them. cargo-semver-checks sees neither such types nor the types of parameters.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# The version of rustdoc's format that this file reads. It follows rust-toolchain.toml.
FORMAT_VERSION = 57

# Traits that the compiler implements, and that no stable program can name.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "TrivialClone"}

# Released names of types that the client uses but doesn't export, so that no program names them.
RENAMED = {
    "KeyAnswer": "RedisReply",
    "Mark": "RevocationMark",
    "RedisAnswer": "RedisReply",
    "Shown": "Presentable",
}

Json = Any


class Interface:
    """All that a program can name through `jeton_client`."""

    def __init__(self, folder: str) -> None:
        crates = {path.stem: json.loads(path.read_text()) for path in Path(folder).glob("*.json")}
        self.crates = list(crates.values())
        self.definitions = {}
        for crate in crates.values():
            if crate["format_version"] != FORMAT_VERSION:
                sys.exit(f"rustdoc writes format {crate['format_version']}: adapt {__file__} to it")
            for id, summary in crate["paths"].items():
                if summary["crate_id"] == 0 and id in crate["index"]:
                    self.definitions[summary["kind"], *summary["path"]] = Item(crate, id)
        client = crates["jeton_client"]
        self.exports = dict(self.members(Item(client, client["root"]), "jeton_client"))

    def members(self, module: "Item", path: str) -> Iterator[tuple[str, "Item"]]:
        """The items of a module and of the modules in it, with the paths that programs use."""
        for member in module.children(module.inner["items"]):
            name, item = member.name, member
            if member.kind == "use":
                name, item = member.inner["name"], self.target(member)
            if item.kind != "module":
                yield f"{path}::{name}", item
            else:
                is_glob = member.kind == "use" and member.inner["is_glob"]
                yield from self.members(item, path if is_glob else f"{path}::{name}")

    def target(self, use: "Item") -> "Item":
        item = self.find(use.crate, use.inner["id"])
        if item is None:
            sys.exit(f"the client exports {use.inner['source']}, but its crate is not described")
        return item

    def find(self, crate: Json, id: int) -> "Item | None":
        """The item that a crate refers to, if it is defined in one of ours."""
        if str(id) in crate["index"]:
            return Item(crate, id)
        summary = crate["paths"].get(str(id))
        return summary and self.definitions.get((summary["kind"], *summary["path"]))

    def facts(self) -> set[str]:
        facts = {fact for path, item in self.exports.items() for fact in item.facts(path)}
        return facts | set(self.unexported_field_facts())

    def conversion_facts(self) -> Iterator[str]:
        """Conversions from exported types. rustdoc lists them with a type only in its own crate."""
        paths = {item.name: path for path, item in reversed(self.exports.items())}
        for crate in self.crates:
            for block in (Item(crate, id) for id in crate["index"]):
                trait = block.text(block.inner["trait"]) if block.kind == "impl" else ""
                source = trait.removeprefix("From<").removesuffix(">")
                if trait.startswith("From<") and source in paths:
                    yield f"{paths[source]}: impl {trait} for {block.text(block.inner['for'])}"

    def unexported_field_facts(self) -> Iterator[str]:
        """A program reads `family.binding.jkt` although it can't name the type of `binding`."""
        pending = list(self.exports.values())
        seen = {item.name for item in pending}
        while pending:
            for field in pending.pop().fields():
                for id in mentioned_ids(field.inner):
                    item = self.find(field.crate, id)
                    if item and item.kind == "struct" and item.name not in seen:
                        seen.add(item.name)
                        pending.append(item)
                        for inner in item.fields():
                            yield from inner.facts(f"{item.name}.{inner.name}")


class Item:
    """A module, type, function, field or other item in the JSON of a crate."""

    def __init__(self, crate: Json, id: int | str) -> None:
        self.crate = crate
        item = crate["index"][str(id)]
        self.name = item["name"]
        self.is_exhaustive = "non_exhaustive" not in item["attrs"]
        ((self.kind, self.inner),) = item["inner"].items()

    def children(self, ids: list[int | None]) -> list["Item"]:
        return [Item(self.crate, id) for id in ids if str(id) in self.crate["index"]]

    def facts(self, path: str) -> Iterator[str]:
        match self.kind:
            case "struct" | "enum" | "trait":
                yield f"{path} is {self.kind} {self.text(self.inner['generics'])}"
                yield from getattr(self, f"{self.kind}_facts")(path)
                yield from self.implementation_facts(path)
            case "variant":
                yield from self.struct_facts(path)
            case "function":
                yield from self.function_facts(path)
            case "constant" | "static" | "assoc_const":
                yield f"{path} is a constant {self.text(self.inner['type'])}"
            case _:
                yield f"{path} is {self.kind} {self.text(self.inner)}"

    def function_facts(self, path: str) -> Iterator[str]:
        header, signature = self.inner["header"], self.inner["sig"]
        words = [word for word in ("async", "unsafe") if header[f"is_{word}"]]
        generics = self.text(self.inner["generics"])
        inputs = self.text([type for _name, type in signature["inputs"]])
        output = self.text(signature["output"]) or "()"
        yield f"{path} is {' '.join([*words, 'fn'])}({inputs}) -> {output} {generics}"
        if header["is_const"]:
            yield f"{path} is const"

    def shape(self) -> tuple[str, list["Item"], bool]:
        """The form of a struct or variant, its public fields, and whether it has private ones."""
        shape = self.inner["kind"]
        form, content = (shape, []) if isinstance(shape, str) else next(iter(shape.items()))
        if isinstance(content, dict):
            return form, self.children(content["fields"]), content["has_stripped_fields"]
        return form, self.children(content), None in content

    def fields(self) -> list["Item"]:
        if self.kind == "enum":
            return [
                it for variant in self.children(self.inner["variants"]) for it in variant.fields()
            ]
        return self.shape()[1] if self.kind in ("struct", "variant") else []

    def struct_facts(self, path: str) -> Iterator[str]:
        form, fields, has_private_fields = self.shape()
        for field in fields:
            yield from field.facts(f"{path}.{field.name}")
        if self.kind == "variant":
            yield f"{path} is a {form} variant"
        if self.is_exhaustive and not has_private_fields:
            yield f"{path} can be built as {form} of exactly {names(fields)}"

    def enum_facts(self, path: str) -> Iterator[str]:
        variants = self.children(self.inner["variants"])
        for variant in variants:
            yield from variant.facts(f"{path}::{variant.name}")
        if self.is_exhaustive and not self.inner["has_stripped_variants"]:
            yield f"{path} can be matched with exactly {names(variants)}"

    def trait_facts(self, path: str) -> Iterator[str]:
        items = self.children(self.inner["items"])
        for item in items:
            yield from item.facts(f"{path}::{item.name}")
        required = [item for item in items if not item.inner.get("has_body")]
        yield f"{path} requires exactly {names(required)} and [{self.text(self.inner['bounds'])}]"
        if self.inner["is_dyn_compatible"]:
            yield f"{path} can be dyn"

    def implementation_facts(self, path: str) -> Iterator[str]:
        blocks = self.inner["implementations" if self.kind == "trait" else "impls"]
        for block in self.children(blocks):
            trait, items = block.inner["trait"], self.children(block.inner["items"])
            if trait is None:
                for item in items:
                    yield from item.facts(f"{path}::{item.name}")
            elif block.inner["blanket_impl"] or block.inner["is_negative"]:
                continue
            elif self.text(trait) not in UNSTABLE_TRAITS:
                types = [item.inner["type"] for item in items if item.kind == "assoc_type"]
                type = self.text([block.inner["for"], block.inner["generics"], *types])
                yield f"{path}: impl {self.text(trait)} for {type}"

    def text(self, node: Json) -> str:
        """A type or a bound in words that don't depend on the module in which it is defined."""
        match node:
            case {"id": id, "path": written, "args": arguments}:
                summary = self.crate["paths"].get(str(id), {"path": written.split("::")})
                name, inner = summary["path"][-1], self.text(arguments)
                return RENAMED.get(name, name) + (inner and f"<{inner}>")
            case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": type}}:
                words = [lifetime, is_mutable and "mut", self.text(type)]
                return "&" + " ".join(filter(None, words))
            case {"tuple": types}:
                return f"({self.text(types)})"
            case {"slice": type}:
                return f"[{self.text(type)}]"
            case {"impl_trait": bounds}:
                return f"impl {self.text(bounds)}"
            case {"kind": {"type": {"is_synthetic": True}}} | "none" | None | False:
                return ""
            case dict():
                words = [key if value is True else self.text(value) for key, value in node.items()]
                return " ".join(filter(None, words))
            case list():
                return ", ".join(filter(None, map(self.text, node)))
            case _:
                return str(node)


def mentioned_ids(node: Json) -> Iterator[int]:
    if isinstance(node, dict):
        if "id" in node:
            yield node["id"]
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from mentioned_ids(child)


def names(items: list[Item]) -> str:
    return "{" + ", ".join(sorted(item.name for item in items)) + "}"


def main(released: str, current: str) -> int:
    interface = Interface(current)
    lost = Interface(released).facts() - interface.facts() - set(interface.conversion_facts())
    for fact in sorted(lost):
        print(f"no longer true: {fact}".rstrip())
    return 1 if lost else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
