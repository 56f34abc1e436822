"""Changes a point that is not encrypted, and gives it a valid checksum: `archive_forge.py PLACE NAME newer|huge|path`."""

import hashlib
import json
import sys
from pathlib import Path

import zstandard

place, name, change = sys.argv[1:]
file = Path(place, name)
stored = file.read_bytes()
head = bytearray(stored[:10])
point = json.loads(zstandard.ZstdDecompressor().decompressobj().decompress(stored[10:-32]))

match change:
    case "newer":
        head[8] += 1
    case "huge":
        point["packs"] = [1 << 60]
        for group in point["changes"].values():
            group["pieces"][0] |= {"length": 0xFFFF_FFFF, "bytes": 0xFFFF_FFFF}
    case "path":
        point["parent"]["name"] = "../outside.point"

forged = head + zstandard.compress(json.dumps(point).encode())
file.write_bytes(forged + hashlib.sha256(name.encode() + forged).digest())
