"""A chain that begins with a large catalogue. The registrations are like those of node/tests/e2e/storage/scale.rs."""

import json
import os
import struct
from hashlib import sha256
from pathlib import Path

from network import MIB, Lab

# Storage keys: the twox128 hashes of "Catalogue", and of "Contents" and "Ledger".
PALLET = "0xddf40c87ae309bd56f5b4207a0f585b1"
CONTENTS = PALLET + "8000f6ff5176248ee45b828ae39c7661"
LEDGER = PALLET + "422adb579f1dbf4f3886c5cfa3bb8cc4"

# The encoded default of `Totals`, after its first field, `next_number`.
EMPTY_TOTALS = bytes(89)

PUBLISHERS = 1000
FILM_BYTES = 500 * MIB
COPIES = 2
FIRST_BLOCK = 0
WEEKS = 52
ACTIVE = 0
NO_DEPOSIT = bytes(16)
MAX_NUMBER = 2**32 - 1


def title(number: int) -> str:
    return f"Lecture {number:06} of the series"


def encode_text(text: str) -> bytes:
    """The SCALE encoding of at most 63 ASCII characters."""
    return bytes([len(text) << 2]) + text.encode()


def encode_registration(number: int) -> bytes:
    content = sha256(f"film {number}".encode()).digest()
    publisher = sha256(f"account {number % PUBLISHERS}".encode()).digest()
    terms = struct.pack("<QBIIB", FILM_BYTES, COPIES, FIRST_BLOCK, WEEKS, ACTIVE)
    return content + publisher + terms + NO_DEPOSIT + encode_text("video/mp4") + encode_text(title(number))


def make_chain(lab: Lab, films: int) -> Path:
    """Writes the specification of a development chain with this many films, which no node stores."""
    spec = json.loads(lab.router.run(os.environ["NSN_NODE"], "export-chain-spec", "--chain=dev", "--raw"))
    storage = spec["genesis"]["raw"]["top"]
    for number in range(films):
        storage[f"{CONTENTS}{MAX_NUMBER - number:08x}"] = f"0x{encode_registration(number).hex()}"
    storage[LEDGER] = f"0x{(struct.pack('<I', films) + EMPTY_TOTALS).hex()}"

    file = lab.folder / "chain.json"
    file.write_text(json.dumps(spec))
    return file
