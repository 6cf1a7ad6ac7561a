"""Pays through a gateway, and waits until the payment is final.

docs/reference/transactions.md defines the bytes. This client checks no proofs, so it believes the gateway's "final".
"""

import json
import struct
import sys
import time
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from bech32m import codecs as bech32  # type: ignore[import-untyped]
from blake3 import blake3
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

FEE_LIMIT_UFTNS = 100_000
VALID_MS = 600_000
DEADLINE = time.monotonic() + VALID_MS / 1000


def derive(context: str, data: bytes) -> bytes:
    return blake3(data, derive_key_context=context).digest()


def call(url: str, body: dict[str, str] | None = None) -> Any:
    """Returns the JSON answer, or the problem of a refusal. Repeats the same request after a temporary failure."""
    request = Request(url, json.dumps(body).encode() if body else None, {"Content-Type": "application/json"})
    while time.monotonic() < DEADLINE:
        delay_s = 1
        try:
            with urlopen(request, timeout=30) as response:
                return json.load(response)
        except HTTPError as error:
            if error.code != 429 and error.code < 500:
                return json.load(error)
            delay_s = int(error.headers.get("Retry-After", 1))
        except (OSError, HTTPException) as error:
            print(f"retrying: {error}", file=sys.stderr)
        time.sleep(delay_s)
    sys.exit("timed out; if a transaction id is printed above, look it up before you pay again")


def pay(gateway: str, fingerprint: str, seed_file: str, recipient: str, uftns: str, memo: str = "") -> None:
    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(Path(seed_file).read_text()))
    public_key = key.public_key().public_bytes_raw()
    account = derive("mesh30k account v1", struct.pack("<BI", 1, 1) + public_key)[:20]
    address = bech32.bech32_encode("ftns", bech32.convertbits(account, 8, 5), bech32.Encoding.BECH32M)
    print(f"from {address}", file=sys.stderr)

    prefix, words, encoding = bech32.bech32_decode(recipient)
    if (prefix, len(words), encoding) != ("ftns", 32, bech32.Encoding.BECH32M):
        sys.exit(f"{recipient} is not an account address")
    text = memo.encode()
    transfer = b"\0" + bech32.convertbits(words, 5, 8) + struct.pack("<QI", int(uftns), len(text)) + text

    chain = call(f"{gateway}/v1/chain")
    if chain["genesis"][:40] != fingerprint.replace(" ", ""):
        sys.exit("the gateway serves a network with another fingerprint")
    sender = call(f"{gateway}/v1/accounts/{address}")
    if "detail" in sender:
        sys.exit(sender["detail"])

    context = bytes([len(chain["chain"])]) + chain["chain"].encode() + bytes.fromhex(chain["genesis"])
    limits = struct.pack("<QQQ", sender["pending_nonce"], chain["now"] + VALID_MS, FEE_LIMIT_UFTNS)
    transaction = context + account + limits + b"\0" + transfer  # no sponsor
    transaction_id = derive("mesh30k transaction id v1", transaction)
    signature = key.sign(derive("mesh30k transaction v2", context + transaction_id))
    # One signature, no sponsor's signatures, and no policy.
    signed = transaction + struct.pack("<I", 1) + public_key + signature + struct.pack("<IB", 0, 0)
    print(transaction_id.hex(), flush=True)

    # Sign once and resend the same bytes. A new signature with a new nonce could pay twice.
    while True:
        sent = call(f"{gateway}/v1/transactions?wait_ms=10000", {"hex": signed.hex()})
        # A gateway also refuses a transaction that is already final.
        row = call(f"{gateway}/v1/transactions/{transaction_id.hex()}") if "detail" in sent else sent
        if row["status"] == "final":
            break
        if "detail" in sent:
            sys.exit(f"refused: {sent['detail']}")
        time.sleep(1)
    if not row["succeeded"]:
        sys.exit(f"rejected: {row['outcome']}")
    print(f"final in block {row['height']}")


if __name__ == "__main__":
    if len(sys.argv) not in (6, 7):
        sys.exit("usage: pay.py GATEWAY FINGERPRINT SEED_FILE RECIPIENT UFTNS [MEMO]")
    pay(*sys.argv[1:])
