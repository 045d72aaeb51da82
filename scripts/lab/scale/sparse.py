"""Large stores, whose shards are files with a length and no data. Only reading one would show that."""

import os
import struct
import subprocess
from pathlib import Path

from network import MIB

SHARDS_PER_FILM = 1000
MEDIA_TYPE = b"video/mp4"
VERSION = b"\x01"


def blob_id(blob: bytes) -> str:
    return subprocess.run(["b3sum", "--raw"], input=blob, capture_output=True, check=True).stdout.hex()


def blob_path(store: Path, name: str) -> str:
    return f"{store}/{name[:2]}/{name}"


def compact(number: int) -> bytes:
    """SCALE's compact encoding of a number below 16,384."""
    return struct.pack("<B", number << 2) if number < 64 else struct.pack("<H", number << 2 | 1)


def put(store: Path, path: str, data: bytes, size: int) -> None:
    """Writes a file by way of `tmp`, as a node does: ext4 places an inode by the folder in which it is created."""
    temporary = f"{store}/tmp/sparse"
    with open(temporary, "xb", buffering=0) as file:
        file.write(data)
        file.truncate(size)
    os.rename(temporary, path)


def make_folder(store: Path, name: str) -> None:
    """Creates a missing folder by way of `tmp`, as a node does."""
    if not (store / name).exists():
        temporary = store / "tmp/sparse"
        temporary.mkdir()
        temporary.rename(store / name)


def add_film(store: Path, has_record: bool) -> None:
    shards = [os.urandom(32) for _ in range(SHARDS_PER_FILM)]
    for shard in shards:
        put(store, blob_path(store, shard.hex()), b"", MIB)

    type_and_length = compact(len(MEDIA_TYPE)) + MEDIA_TYPE + struct.pack("<Q", len(shards) * MIB)
    entries = b"".join(shard + struct.pack("<I", MIB) for shard in shards)
    manifest = VERSION + type_and_length + compact(len(shards)) + entries
    content = blob_id(manifest)
    put(store, blob_path(store, content), manifest, len(manifest))

    if has_record:
        name = b"sparse.mp4"
        published_ms = 0
        record = VERSION + compact(len(name)) + name + type_and_length + struct.pack("<IQ", len(shards), published_ms)
        put(store, f"{store}/contents/{content}", record, len(record))


def add_films(store: Path, shards: int, has_records: bool) -> None:
    """Adds films with so many shards in all. An origin lists its films in records, and a cache does not."""
    for number in range(256):
        make_folder(store, f"{number:02x}")
    if has_records:
        make_folder(store, "contents")

    for _ in range(shards // SHARDS_PER_FILM):
        add_film(store, has_records)
