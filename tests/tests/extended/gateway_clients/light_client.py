"""A light client that follows docs/reference/transactions.md and nothing else, to show that the page is complete.

It reads the layouts of the structures from the page's tables, so a wrong field there fails the tests.
With arguments, it verifies a live gateway's answers: GATEWAY FINGERPRINT ADDRESS TRANSACTION_ID.
"""

import json
import re
import struct
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from bech32m import codecs as bech32  # type: ignore[import-untyped]
from blake3 import blake3
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

REFERENCE = Path(__file__).resolve().parents[4] / "docs/reference"
PAGE = (REFERENCE / "transactions.md").read_text(encoding="utf-8")
FIELD = re.compile(r"`(\w+): ([^`]+)`|`(\w+)` \((enum: [^)]+|always none)")

Fields = list[tuple[str, str]]


class InvalidProof(Exception):
    """The message names the rule that the proof breaks."""


def require(condition: bool, rule: str) -> None:
    if not condition:
        raise InvalidProof(rule)


def fields(text: str) -> Fields:
    return [(name or other_name, kind or other_kind) for name, kind, other_name, other_kind in FIELD.findall(text)]


def row(name: str) -> str:
    [text] = re.findall(rf"^\| `{name}` \|(.*)", PAGE, re.MULTILINE)
    return str(text)


def layout(name: str) -> Fields:
    if name not in ("Transaction", "Context"):
        return fields(row(name))
    table = PAGE.split("| Field | Type | Value |")[1].split("\n\n")[0]
    listed = re.findall(r"^\| `(\w+)` \| `?([^`|]+?)`? \|", table, re.MULTILINE)
    return listed[:2] if name == "Context" else listed


def variant(enum: str, name: str) -> tuple[int, Fields]:
    if enum == "Enum":
        tag, text = row(name).split("|", 1)
    else:
        [(tag, text)] = re.findall(rf"`{name}` (\d+) has ([^.]*)\.", row(enum))
    return int(tag), fields(text)


def encode(kind: str, value: Any) -> bytes:
    """Encodes a JSON value, given the page's name for its type."""
    if kind.startswith("list<"):
        if isinstance(value, dict):
            value = list(value.items() if "‖" in kind else value.values())
        return encode("u32", len(value)) + b"".join(encode(kind[5:-1], item) for item in value)
    if kind.startswith("option<"):
        return b"\0" if value is None else b"\1" + encode(kind[7:-1], value)
    if kind.startswith("enum: "):
        return bytes([int(dict(re.findall(r"`(\w+)` (\d+)", kind))[value])])
    if "‖" in kind:
        return b"".join(encode(part, item) for part, item in zip(kind.split(" ‖ "), value, strict=True))

    match kind:
        case "u8" | "u32" | "u64":
            return int(value).to_bytes(int(kind[1:]) // 8, "little")
        case "bool":
            return bytes([value])
        case "always none":
            require(value is None, "reserved field")
            return b"\0"
        case "hash" | "key" | "signature":
            data = bytes.fromhex(value)
            require(len(data) == (64 if kind == "signature" else 32), "length")
            return data
        case "bytes" | "string":
            data = bytes.fromhex(value) if kind == "bytes" else value.encode()
            return encode("u32", len(data)) + data
        case "chain":
            return bytes([len(value)]) + str(value).encode("ascii")
        case "region":
            require(len(value) == 2, "length")
            return str(value).encode("ascii")
        case "account":
            prefix, words, encoding = bech32.bech32_decode(value)
            require((prefix, len(words), encoding) == ("ftns", 32, bech32.Encoding.BECH32M), "address")
            return bytes(bech32.convertbits(words, 5, 8))
        case "Enum" | "Outcome" | "Effect":
            [(name, content)] = value.items()
            tag, members = variant(kind, name)
            return bytes([tag]) + encode_fields(members, content)
        case "Genesis":
            return encode_fields(layout(kind), value) + b"\0"
        case _:
            return encode_fields(layout(kind), value)


def encode_fields(members: Fields, value: Any) -> bytes:
    return b"".join(encode(kind, value[name]) for name, kind in members)


def derive(context: str, data: bytes) -> bytes:
    assert f'derive("{context}", ' in PAGE
    return blake3(data, derive_key_context=context).digest()


def keyed(key: str, data: bytes) -> bytes:
    assert f'keyed("{key}", ' in PAGE
    return blake3(data, key=key.encode()).digest()


def transaction_id(transaction: Any) -> bytes:
    return derive("mesh30k transaction id v1", encode("Transaction", transaction))


@dataclass(frozen=True)
class Trusted:
    """The validators that may certify a block above `height`."""

    context: dict[str, str]
    validators: list[dict[str, Any]]
    epoch: int = 0
    height: int = 0

    @classmethod
    def of(cls, genesis: Any, fingerprint: str) -> "Trusted":
        genesis_hash = derive("mesh30k genesis v1", encode("Genesis", genesis))
        require(genesis_hash[:20].hex() == fingerprint, "fingerprint")
        return cls({"chain": genesis["chain"], "genesis": genesis_hash.hex()}, genesis["validators"])

    def check_certificate(self, certificate: Any, header: Any) -> None:
        require(certificate["context"] == self.context and header["chain"] == self.context["chain"], "context")
        require(certificate["block"] == derive("mesh30k block id v1", encode("Header", header)).hex(), "block id")
        require(all(certificate[name] == header[name] for name in ("epoch", "round", "height", "parent")), "header")
        require((header["epoch"], header["round"]) == (self.epoch, 0) and header["height"] > self.height, "epoch")

        keys = {validator["node"]: validator["key"] for validator in self.validators}
        nodes = [entry["node"] for entry in certificate["signatures"]]
        require(nodes == sorted(set(nodes) & set(keys)), "signers")
        for entry in certificate["signatures"]:
            vote = encode("Vote", certificate | {"validator": entry["node"]})
            signing_hash = derive("mesh30k vote v1", encode("Context", self.context) + vote)
            key = Ed25519PublicKey.from_public_bytes(encode("key", keys[entry["node"]]))
            try:
                key.verify(encode("signature", entry["signature"]), signing_hash)
            except InvalidSignature:
                raise InvalidProof("signature") from None
        require(3 * len(nodes) >= 2 * len(keys), "quorum")

    def after(self, change: Any) -> "Trusted":
        require(list(change) == ["voted"], "restart")
        header = change["voted"]["header"]
        validators = change["voted"]["validators"]
        self.check_certificate(change["voted"]["certificate"], header)
        named = derive("mesh30k validator set v1", encode("list<Validator>", validators))
        require(header["next_validators_hash"] == named.hex(), "next validators")

        nodes = [validator["node"] for validator in validators]
        keys = {validator["key"] for validator in validators}
        require(validators != self.validators and nodes == sorted(set(nodes)) and len(keys) == len(nodes) > 0, "set")
        return Trusted(self.context, validators, self.epoch + 1, header["height"])

    def check_final(self, proof: Any) -> None:
        current = self
        for change in proof["validator_set_changes"]:
            current = current.after(change)
        current.check_certificate(proof["certificate"], proof["header"])
        commitment = derive("mesh30k commitment v1", encode("Commitment", proof["commitment"]))
        require(proof["certificate"]["commitment"] == commitment.hex(), "commitment")

    def account(self, address: str, proof: Any) -> tuple[int, int] | None:
        """Returns the proven balance and nonce, or None if the account is proven absent."""
        self.check_final(proof)
        key = b"a" + encode("account", address)
        require(proof["key"] == key.hex(), "key")
        value = None if proof["value"] is None else bytes.fromhex(proof["value"])

        domains = proof["state_proof"]["domains"]
        root = domain_root(key, value, proof["state_proof"])
        require({"domain": key[0], "root": root.hex()} in domains, "domain root")
        state_root = derive("mesh30k state root v1", encode("list<Domain>", domains))
        require(proof["commitment"]["state_root"] == state_root.hex(), "state root")

        if value is None:
            return None
        policy_bytes = 6 + 32 * int.from_bytes(value[2:6], "little") if value[0] else 1
        balance, _stake, nonce = struct.unpack_from("<QQQ", value, policy_bytes)
        return balance, nonce

    def effect(self, wanted_id: str, receipt: Any) -> Any:
        """Returns the proven effect of a transaction that has succeeded."""
        self.check_final(receipt)
        signed = receipt["transaction"]
        found_id = transaction_id(signed["tx"])
        require(encode("Context", signed["tx"]) == encode("Context", self.context), "context")
        require(found_id.hex() == wanted_id, "transaction id")

        leaf = derive("mesh30k transaction leaf v2", found_id + encode_fields(layout("Signed")[-3:], signed))
        require(list_root(leaf, receipt["transaction_proof"]).hex() == receipt["header"]["tx_root"], "transaction root")

        require(list(receipt["outcome"]) == ["executed"], "executed")
        require(receipt["outcome_proof"]["index"] == receipt["transaction_proof"]["index"], "index")
        leaf = derive("mesh30k outcome leaf v1", found_id + encode("Outcome", receipt["outcome"]))
        require(list_root(leaf, receipt["outcome_proof"]).hex() == receipt["commitment"]["outcomes_root"], "outcomes root")
        return receipt["outcome"]["executed"]["effect"]


def bits(path: bytes) -> str:
    return f"{int.from_bytes(path, 'big'):0256b}"


def domain_root(key: bytes, value: bytes | None, proof: Any) -> bytes:
    path = keyed("mesh30k state tree: path of key1", key)
    siblings = [encode("hash", sibling) for sibling in proof["siblings"]]
    require(len(siblings) <= 256, "depth")
    turns = bits(path)[: len(siblings)]

    if value is not None:
        require(proof["other_leaf"] is None, "other leaf")
        node = keyed("mesh30k state tree: leaf hash v1", path + keyed("mesh30k state tree: value hash 1", value))
    elif proof["other_leaf"] is None:
        node = bytes(32)
    else:
        require(len(proof["other_leaf"]) == 2, "other leaf")
        other_path, value_hash = (encode("hash", part) for part in proof["other_leaf"])
        require(other_path != path and bits(other_path).startswith(turns), "other leaf")
        node = keyed("mesh30k state tree: leaf hash v1", other_path + value_hash)

    for turn, sibling in reversed(list(zip(turns, siblings, strict=True))):
        node = keyed("mesh30k state tree: node hash v1", sibling + node if turn == "1" else node + sibling)
    return node


def list_root(leaf: bytes, proof: Any) -> bytes:
    index = proof["index"]
    last = proof["size"] - 1
    require(0 <= index <= last, "index")
    siblings = [encode("hash", sibling) for sibling in proof["siblings"]]

    node = keyed("mesh30k list tree: leaf hash v1.", leaf)
    while last > 0:
        if index % 2 == 1 or index < last:
            require(len(siblings) > 0, "siblings")
            sibling = siblings.pop(0)
            node = keyed("mesh30k list tree: node hash v1.", sibling + node if index % 2 == 1 else node + sibling)
        index >>= 1
        last >>= 1
    require(not siblings, "siblings")
    return derive("mesh30k list root v1", encode("u64", proof["size"]) + node)


def get(url: str) -> Any:
    with urlopen(url, timeout=30) as response:
        return json.load(response)


def main(gateway: str, fingerprint: str, address: str, wanted_id: str) -> None:
    trusted = Trusted.of(get(f"{gateway}/v1/genesis"), fingerprint)
    account = trusted.account(address, get(f"{gateway}/v1/proofs/accounts/{address}"))
    effect = trusted.effect(wanted_id, get(f"{gateway}/v1/receipts/{wanted_id}"))
    print(f"balance {account[0] if account else None}, paid {effect['transferred']['amount']}")


if __name__ == "__main__":
    main(*sys.argv[1:])
