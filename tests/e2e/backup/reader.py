"""A second reader of backup repositories, written from docs/internals/backup-format.md alone.

    reader.py REPOSITORY_FOLDER KEY_FILE NAME NUMBER IMAGE

It shows that the page is enough to get a backup out. It is for small repositories: it holds the
backup's data in memory, and stops at damage instead of working around it. It ends with 0 if all is
well, 3 if it wrote zeroes for unreadable blocks, and 1 on any other problem.
"""

import base64
import re
import sys
from compression import zstd
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

BLOCK, MAX_FRAME = 4096, 1 << 20
DATA, HOLE, UNREADABLE, IN_NO_PACK = range(4)
# A name that ends in N = 0 is a claim, not a catalog.
CATALOG = r"series/[0-9a-f-]{36}/catalogs/[0-9a-f]{8}-[0-9a-f]{16}\.(?!0{8})[0-9a-f]{8}"
Message = dict[int, list[Any]]


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise ValueError(problem)


def varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for count, byte in enumerate(data[at : at + 10]):
        value |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            return value, at + count + 1
    raise ValueError("a protobuf number has no end")


def parse(data: bytes) -> Message:
    """The values of a protobuf message, by the number of their field."""
    message: Message = {}
    value: int | bytes
    at = 0
    while at < len(data):
        tag, at = varint(data, at)
        wire = tag & 7
        require(wire in (0, 1, 2, 5), f"unknown protobuf wire type {wire}")
        if wire == 0:
            value, at = varint(data, at)
        else:
            length, at = varint(data, at) if wire == 2 else (8 if wire == 1 else 4, at)
            raw, at = data[at : at + length], at + length
            value = raw if wire == 2 else int.from_bytes(raw, "little")
        message.setdefault(tag >> 3, []).append(value)
    require(at == len(data), "a protobuf message is cut short")
    return message


def one(message: Message, field: int, default: Any = 0) -> Any:
    return message.get(field, [default])[-1]


def derive(key: bytes, salt: bytes, text: str) -> bytes:
    return HKDF(SHA256(), 32, salt, text.encode()).derive(key)


def unseal(data: bytes, key: bytes, name: str) -> list[bytes]:
    require(data[:12] == b"BALLASTB\1\0\0\0" and len(data) > 44, f"{name}: damaged header")
    cipher = AESGCM(derive(key, data[12:44], "object " + name))
    frames: list[bytes] = []
    at = 44
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "little")
        require(end <= len(data), f"{name}: frame {len(frames)} is cut short")
        try:
            packed = cipher.decrypt(len(frames).to_bytes(12, "little"), data[at + 4 : end], None)
        except InvalidTag:
            raise ValueError(f"{name}: frame {len(frames)} is damaged") from None
        frame = zstd.decompress(packed)
        require(len(frame) <= MAX_FRAME, f"{name}: frame {len(frames)} is too large")
        frames.append(frame)
        at = end
    return frames


def master_key(root: Path, key: bytes) -> bytes:
    if len(key) != 32:
        text = key.strip()
        # Hex digits are valid base64 too, so only the length tells the two apart.
        key = bytes.fromhex(text.decode()) if len(text) == 64 else base64.b64decode(text)
    require(len(key) == 32, "the key file does not hold 32 bytes")
    name = "keys/" + derive(key, b"", "fingerprint")[:8].hex()
    first, second = ((root / f"{name}.{copy}").read_bytes() for copy in (1, 2))
    require(first == second, f"{name}: the two copies differ")
    frames = unseal(first, key, name)
    require([len(frame) for frame in frames] == [48], f"{name}: not an id and a key")
    return frames[0][16:]


def find_series(root: Path, key: bytes, name: str) -> tuple[str, list[Message], list[Message]]:
    """The folder, the backups and the packs of the series with that name."""
    names = sorted(path.relative_to(root).as_posix() for path in root.glob("series/*/catalogs/*"))
    highest = {n.split("/catalogs/")[0]: n for n in names if re.fullmatch(CATALOG, n)}
    found = []
    for series, catalog in highest.items():
        head, *rest = map(parse, unseal((root / catalog).read_bytes(), key, catalog))
        require(one(head, 14) == 0, f"{catalog}: it needs a newer reader")
        backups, packs = ([parse(it) for part in rest for it in part.get(n, [])] for n in (1, 2))
        require([len(backups), len(packs)] == [one(head, 5), one(head, 7)], f"{catalog}: cut short")
        if one(head, 1, b"") == name.encode():
            found.append((series, backups, packs))
    require(len(found) == 1, f"{len(found)} series have the name {name!r}")
    return found[0]


def lay_over(name: str, frames: list[bytes], kinds: bytearray, blocks: dict[int, bytes]) -> None:
    """Puts a pack's runs over what older packs have said."""
    index, data = parse(frames[0]), b"".join(frames[1:])
    runs = b"".join(index.get(3, []))
    at = end = used = 0
    while at < len(runs):
        gap, at = varint(runs, at)
        code, at = varint(runs, at)
        length, kind = divmod(code, 4)
        require(kind in (DATA, HOLE, UNREADABLE), f"{name}: a run of unknown kind")
        start, end = end + gap, end + gap + length
        # The pack may reach beyond this backup's size.
        kinds[start:end] = bytes([kind]) * len(kinds[start:end])
        if kind == DATA:
            for block in range(start, end):
                blocks[block], used = data[used : used + BLOCK], used + BLOCK
    require(used == len(data), f"{name}: its frames do not match its index")


def restore(root: Path, key_file: Path, name: str, number: int, image: Path) -> int:
    """Writes the image, and returns how many blocks were unreadable."""
    label = (root / "repository").read_bytes().splitlines()
    require(label[:2] == [b"Ballast backup repository", b"format 1"], "not a label of format 1")
    key = master_key(root, key_file.read_bytes())
    series, backups, packs = find_series(root, key, name)
    # A deleted backup keeps its packs while the catalog lists it, so it is read like any other.
    sizes = {one(backup, 1): one(backup, 5) for backup in backups}
    require(number in sizes, f"{name!r} has no backup {number}")
    kinds = bytearray([IN_NO_PACK]) * ((sizes[number] + BLOCK - 1) // BLOCK)
    blocks: dict[int, bytes] = {}
    # The catalog lists packs by `added`, so the one that shows a block comes last.
    for pack in packs:
        if one(pack, 10) <= number < one(pack, 11, number + 1):
            path = f"{series}/packs/{one(pack, 1):08x}-{one(pack, 2):016x}.{one(pack, 3):08x}"
            lay_over(path, unseal((root / path).read_bytes(), key, path), kinds, blocks)
    require(IN_NO_PACK not in kinds, f"no pack has block {kinds.find(IN_NO_PACK)}")
    with image.open("wb") as out:
        for block, data in blocks.items():
            if block < len(kinds) and kinds[block] == DATA:
                out.seek(block * BLOCK)
                out.write(data)
        out.truncate(sizes[number])
    return kinds.count(UNREADABLE)


if __name__ == "__main__":
    try:
        require(len(sys.argv) == 6, "usage: reader.py REPOSITORY_FOLDER KEY_FILE NAME NUMBER IMAGE")
        folder, key_file, name, number, image = sys.argv[1:]
        unreadable = restore(Path(folder), Path(key_file), name, int(number), Path(image))
    except (OSError, ValueError, zstd.ZstdError) as error:
        sys.exit(f"error: {error}")
    if unreadable:
        print(f"unreadable blocks, written as zeroes: {unreadable}", file=sys.stderr)
        sys.exit(3)
