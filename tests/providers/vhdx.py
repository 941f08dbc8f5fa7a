"""Reads and changes the parts of a VHDX that QEMU cannot set. The layout is that of Microsoft's [MS-VHDX]."""

import struct
from pathlib import Path
from uuid import UUID

BLOCK_TABLE = UUID("2dc27766-f623-4200-9d64-115e9bfd4a08")
METADATA = UUID("8b7ca206-4790-4b9a-b8fe-575f050f886e")
PARAMETERS = UUID("caa16737-fa36-4d43-b3b6-33f0aa44e76b")
DISK_ID = UUID("beca12ab-b2e6-4523-93ef-c309e000c746")
LOGICAL_SECTOR = UUID("8141bf1d-a96f-4709-ba47-f233a8faab5f")
PHYSICAL_SECTOR = UUID("cda348c7-445d-4471-9cc9-e9885251c556")
PARENT_LOCATOR = UUID("a8d35f2d-b30b-454d-abf7-d3d84834ab0c")
PARENT_IS_VHDX = UUID("b04aefb7-d19e-4a81-b789-25b8e9445913")
KIB = 1024


def region(image: bytearray, kind: UUID) -> int:
    return struct.unpack_from("<Q", image, image.index(kind.bytes_le) + 16)[0]


def item(image: bytearray, kind: UUID) -> int:
    table = region(image, METADATA)
    return table + struct.unpack_from("<I", image, image.index(kind.bytes_le, table) + 16)[0]


def attributes(file: Path) -> tuple[int, int, str]:
    """The logical and physical sector size, and the disk's id."""
    image = bytearray(file.read_bytes())
    logical, physical = (struct.unpack_from("<I", image, item(image, kind))[0] for kind in (LOGICAL_SECTOR, PHYSICAL_SECTOR))
    return logical, physical, image[item(image, DISK_ID):][:16].hex()


def set_sectors(file: Path, logical: int, physical: int) -> None:
    """The disk must be smaller than 4 GiB, so that its block table stays valid."""
    image = bytearray(file.read_bytes())
    struct.pack_into("<I", image, item(image, LOGICAL_SECTOR), logical)
    struct.pack_into("<I", image, item(image, PHYSICAL_SECTOR), physical)
    file.write_bytes(image)


def locator(pairs: dict[str, str]) -> bytes:
    head, texts = PARENT_IS_VHDX.bytes_le + struct.pack("<HH", 0, len(pairs)), b""
    for pair in pairs.items():
        key, value = (text.encode("utf-16-le") for text in pair)
        start = 20 + 12 * len(pairs) + len(texts)
        head += struct.pack("<IIHH", start, start + len(key), len(key), len(value))
        texts += key + value
    return head + texts


def create_child(child: Path, parent: Path, windows_path: str) -> None:
    """An empty differencing image. It has only its parent's absolute path, as for a parent on another volume."""
    image = bytearray(parent.read_bytes())
    _, linkage = max(struct.unpack_from("<8xQ16x16s", image, header) for header in (64 * KIB, 128 * KIB))
    content = locator({"parent_linkage": f"{{{UUID(bytes_le=linkage)}}}", "absolute_win32_path": windows_path})
    table, blocks, offset = region(image, METADATA), region(image, BLOCK_TABLE), 65 * KIB
    is_required, has_parent = 4, 2
    image[table + 10] += 1
    struct.pack_into("<16sIII", image, table + 32 * image[table + 10], PARENT_LOCATOR.bytes_le, offset, len(content), is_required)
    image[table + offset:table + offset + len(content)] = content
    image[item(image, PARAMETERS) + 4] = has_parent
    image[blocks:blocks + 64 * KIB] = bytes(64 * KIB)
    child.write_bytes(image)
