"""Checks the published test vectors with the light client, and the example clients with a scripted gateway.

The working directory must have `pay.py`, `pay.js` and their `node_modules`.
"""

import copy
import json
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from bech32m import codecs as bech32  # type: ignore[import-untyped]
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from light_client import (
    REFERENCE,
    InvalidProof,
    Trusted,
    derive,
    encode,
    keyed,
    transaction_id,
)

VECTORS = json.loads((REFERENCE / "transaction-vectors.json").read_text(encoding="utf-8"))
FINGERPRINT = VECTORS["genesis"]["fingerprint"]
TRANSFER = VECTORS["transfer"]
PROOFS = ("account_present", "account_absent_at_empty_subtree", "account_absent_at_other_leaf")


def forgeries(value: Any) -> Iterator[Any]:
    """Yields copies of a JSON value in which one number, hash or list is changed."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from (value | {name: forged} for forged in forgeries(member))
    elif isinstance(value, list) and value:
        yield value[:-1]
        yield value + value[-1:]
        for at, item in enumerate(value):
            yield from ([*value[:at], forged, *value[at + 1 :]] for forged in forgeries(item))
    elif isinstance(value, int):
        yield value + 1
    elif isinstance(value, str) and len(value) >= 40 and not value.startswith("ftns1"):
        yield value[:-1] + ("1" if value[-1] == "0" else "0")


class Vectors(unittest.TestCase):
    def setUp(self) -> None:
        self.trusted = Trusted.of(VECTORS["genesis"]["json"], FINGERPRINT)

    def test_key_gives_the_address(self) -> None:
        vector = VECTORS["key"]
        public_key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(vector["seed"])).public_key().public_bytes_raw()
        account = derive("mesh30k account v1", encode("Policy", {"threshold": 1, "keys": [public_key.hex()]}))[:20]
        self.assertEqual(public_key.hex(), vector["public_key"])
        self.assertEqual(account.hex(), vector["account_id"])
        self.assertEqual(account, encode("account", vector["address"]))

    def test_transactions_have_these_bytes(self) -> None:
        key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(VECTORS["key"]["seed"]))
        for vector in (TRANSFER, VECTORS["vote"]):
            tx = vector["json"]
            signing_hash = derive("mesh30k transaction v2", encode("Context", tx) + transaction_id(tx))
            signer = {"key": VECTORS["key"]["public_key"], "signature": key.sign(signing_hash).hex()}
            signed = {"tx": tx, "signatures": [signer], "sponsor_signatures": [], "policy": None}
            found = {
                "json": tx,
                "bytes": encode("Transaction", tx).hex(),
                "id": transaction_id(tx).hex(),
                "signing_hash": signing_hash.hex(),
                "signature": signer["signature"],
                "signed_bytes": encode("Signed", signed).hex(),
            }
            self.assertEqual(found, vector)

    def test_genesis_with_other_validators_is_rejected(self) -> None:
        genesis = VECTORS["genesis"]["json"]
        self.assertEqual(encode("Genesis", genesis).hex(), VECTORS["genesis"]["bytes"])
        with self.assertRaisesRegex(InvalidProof, "fingerprint"):
            Trusted.of(genesis | {"validators": genesis["validators"][:1]}, FINGERPRINT)

    def test_state_proofs_hold_after_a_change_of_validators(self) -> None:
        for name in PROOFS:
            vector = VECTORS[name]
            record = vector["record"]
            expected = (record["balance"], record["nonce"]) if name == "account_present" else None
            self.assertEqual(record and encode("Account", record).hex(), vector["json"]["value"])
            self.assertEqual(len(vector["json"]["validator_set_changes"]), 1)
            self.assertEqual(self.trusted.account(vector["address"], vector["json"]), expected)

    def test_receipts_prove_their_effects(self) -> None:
        paid = self.trusted.effect(TRANSFER["id"], VECTORS["transfer_receipt"]["json"])
        voted = self.trusted.effect(VECTORS["vote"]["id"], VECTORS["vote_receipt"]["json"])
        self.assertEqual(paid, {"transferred": {"amount": 2_500_000, "transfers": 1}})
        self.assertEqual(voted["voted"]["proposal"], VECTORS["vote"]["json"]["op"]["vote"]["proposal"])

    def test_every_changed_field_is_rejected(self) -> None:
        cases = [(self.trusted.account, VECTORS[name]["address"], VECTORS[name]["json"]) for name in PROOFS]
        for check, asked, proof in [*cases, (self.trusted.effect, TRANSFER["id"], VECTORS["transfer_receipt"]["json"])]:
            forged_proofs = list(forgeries(proof))
            self.assertGreater(len(forged_proofs), 80)
            for forged in forged_proofs:
                with self.assertRaises(InvalidProof, msg=forged):
                    check(asked, forged)

    def test_account_cannot_be_hidden_as_another_leaf(self) -> None:
        vector = VECTORS["account_present"]
        proof = copy.deepcopy(vector["json"])
        path = keyed("mesh30k state tree: path of key1", bytes.fromhex(proof["key"]))
        value_hash = keyed("mesh30k state tree: value hash 1", bytes.fromhex(proof["value"]))
        proof["state_proof"]["other_leaf"] = [path.hex(), value_hash.hex()]
        with self.assertRaisesRegex(InvalidProof, "other leaf"):
            self.trusted.account(vector["address"], proof | {"value": None})


# A status and a body. Status 0 closes the connection without an answer.
Answer = tuple[int, dict[str, Any]]
FINAL = {"status": "final", "height": 7, "succeeded": True}
RETRY_AFTER_S = 2


class Gateway(HTTPServer):
    """Gives the inputs of the transfer vector, and then the scripted answers about the transaction."""

    def __init__(self, script: list[Answer]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.script = script
        self.posted: list[str] = []
        self.posted_at: list[float] = []


class Handler(BaseHTTPRequestHandler):
    server: Gateway

    def do_GET(self) -> None:
        tx = TRANSFER["json"]
        if self.path == "/v1/chain":
            self.answer(200, {"chain": tx["chain"], "genesis": tx["genesis"], "now": tx["valid_until"] - 600_000})
        elif self.path == f"/v1/accounts/{tx['account']}":
            # A client that signed again would get the next nonce.
            self.answer(200, {"pending_nonce": tx["nonce"] + len(self.server.posted)})
        else:
            assert self.path == f"/v1/transactions/{TRANSFER['id']}"
            self.answer(*self.server.script.pop(0))

    def do_POST(self) -> None:
        self.server.posted.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["hex"])
        self.server.posted_at.append(time.monotonic())
        self.answer(*self.server.script.pop(0))

    def answer(self, status: int, body: dict[str, Any]) -> None:
        if status == 0:
            return
        self.send_response(status)
        if status == 429:
            self.send_header("Retry-After", str(RETRY_AFTER_S))
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


class PythonExample(unittest.TestCase):
    command = (sys.executable, "pay.py")

    def pay(self, script: list[Answer], fingerprint: str = FINGERPRINT, to: str = "") -> tuple[Gateway, subprocess.CompletedProcess[str]]:
        transfer = TRANSFER["json"]["op"]["transfer"]
        Path("vector.hex").write_text(VECTORS["key"]["seed"] + "\n")
        with Gateway(script) as gateway:
            threading.Thread(target=gateway.serve_forever, args=[0.01], daemon=True).start()
            url = f"http://127.0.0.1:{gateway.server_port}"
            arguments = [url, fingerprint, "vector.hex", to or transfer["to"], str(transfer["amount"]), transfer["memo"]]
            result = subprocess.run([*self.command, *arguments], capture_output=True, text=True, timeout=60, check=False)
            gateway.shutdown()
        return gateway, result

    def test_resends_the_bytes_of_the_vector_until_they_are_final(self) -> None:
        limited = (429, {"detail": "slow down"})
        gateway, result = self.pay([limited, (0, {}), (202, {"status": "accepted"}), (422, {"detail": "replayed"}), (200, FINAL)])
        self.assertEqual((result.returncode, result.stdout), (0, f"{TRANSFER['id']}\nfinal in block 7\n"), result.stderr)
        self.assertEqual(gateway.posted, [TRANSFER["signed_bytes"]] * 4)
        self.assertGreater(gateway.posted_at[1] - gateway.posted_at[0], RETRY_AFTER_S - 0.5)

    def test_rejection_is_a_failure(self) -> None:
        _, result = self.pay([(200, FINAL | {"succeeded": False, "outcome": "overdrawn"})])
        self.assertEqual((result.returncode, result.stderr.splitlines()[-1]), (1, "rejected: overdrawn"))

    def test_refusal_is_a_failure(self) -> None:
        _, result = self.pay([(422, {"detail": "expired"}), (200, {"status": "unknown"})])
        self.assertEqual((result.returncode, result.stderr.splitlines()[-1]), (1, "refused: expired"))

    def test_signs_nothing_for_another_network(self) -> None:
        gateway, result = self.pay([], fingerprint="0" * 40)
        self.assertEqual((result.returncode, gateway.posted), (1, []))
        self.assertIn("another fingerprint", result.stderr)

    def test_signs_nothing_for_another_kind_of_address(self) -> None:
        gateway, result = self.pay([], to=bech32.bech32_encode("bc", bytes(32), bech32.Encoding.BECH32M))
        self.assertEqual((result.returncode, gateway.posted), (1, []))
        self.assertIn("is not an account address", result.stderr)


class JavaScriptExample(PythonExample):
    command = ("node", "pay.js")


if __name__ == "__main__":
    unittest.main()
