//! Reads the drive letters of Windows from its registry. Pure.
//!
//! A hive is a file of cells that refer to each other by offset. <https://github.com/msuhanov/regf> describes the format.
//! The file comes from a guest, so every offset is checked and every traversal is bounded.

/// File offset of the first cell. Cell offsets are relative to it.
const CELLS: usize = 0x1000;
/// Most subkeys, subkey lists and values that are examined.
const ITEMS_MAX: usize = 10_000;
/// Longest value name that is examined, in bytes. A drive letter's name has 28.
const NAME_MAX: usize = 64;
/// Deepest nesting of subkey lists.
const DEPTH_MAX: usize = 3;
/// The prefix of a drive letter's value name.
const DRIVES: &str = r"\DosDevices\";

/// The partition behind a drive letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Drive {
    /// The MBR disk signature, and the partition's offset in bytes.
    Dos { signature: u32, offset: u64 },
    /// A GPT partition's id, in the format of `PARTUUID`.
    Gpt(String),
}

struct Hive<'a>(&'a [u8]);

impl<'a> Hive<'a> {
    fn cell(&self, offset: u32) -> Option<&'a [u8]> {
        let at = CELLS.checked_add(offset as usize)?;
        let size = i32::from_le_bytes(self.0.get(at..at + 4)?.try_into().ok()?);
        // An allocated cell has a negative size, which includes these four bytes.
        let length = size.checked_neg().and_then(|size| usize::try_from(size).ok())?;
        self.0.get(at + 4..at.checked_add(length)?)
    }

    fn key(&self, offset: u32) -> Option<&'a [u8]> {
        self.cell(offset).filter(|cell| cell.starts_with(b"nk"))
    }

    /// Collects the offsets of a list's subkeys. `left` bounds the items examined, since lists may form a cycle.
    fn subkeys(&self, list: u32, depth: usize, left: &mut usize, found: &mut Vec<u32>) -> Option<()> {
        let cell = self.cell(list)?;
        let count = usize::from(u16_at(cell, 2)?);
        let (is_of_lists, step) = match cell.get(..2)? {
            b"lf" | b"lh" => (false, 8),
            b"li" => (false, 4),
            b"ri" => (true, 4),
            _ => return None,
        };
        for at in 0..count {
            let offset = u32_at(cell, 4 + at * step)?;
            *left = left.checked_sub(1)?;
            if !is_of_lists {
                found.push(offset);
            } else if depth < DEPTH_MAX {
                self.subkeys(offset, depth + 1, left, found)?;
            }
        }
        Some(())
    }

    fn subkey(&self, key: &[u8], name: &str) -> Option<&'a [u8]> {
        let (mut left, mut offsets) = (ITEMS_MAX, Vec::new());
        self.subkeys(u32_at(key, 28)?, 0, &mut left, &mut offsets)?;
        let mut keys = offsets.into_iter().filter_map(|offset| self.key(offset));
        let has_name = |key: &&[u8]| {
            let length = u16_at(key, 72).map(usize::from);
            let found = length.and_then(|length| key.get(76..76 + length));
            found.is_some_and(|found| found.eq_ignore_ascii_case(name.as_bytes()))
        };
        keys.find(has_name)
    }

    /// The values of a key: names and data.
    fn values(&self, key: &[u8]) -> Option<Vec<(String, &'a [u8])>> {
        let count = (u32_at(key, 36)? as usize).min(ITEMS_MAX);
        let list = self.cell(u32_at(key, 40)?)?;
        let values = (0..count).filter_map(|at| self.value(u32_at(list, at * 4)?));
        Some(values.collect())
    }

    fn value(&self, offset: u32) -> Option<(String, &'a [u8])> {
        let cell = self.cell(offset).filter(|cell| cell.starts_with(b"vk"))?;
        let length = usize::from(u16_at(cell, 2)?);
        let name = cell.get(20..20 + length).filter(|_| length <= NAME_MAX)?;
        let is_narrow = u16_at(cell, 16)? & 1 != 0;
        let name = match is_narrow {
            true => name.iter().copied().map(char::from).collect(),
            false => {
                let units = name.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
                char::decode_utf16(units).map(|letter| letter.unwrap_or('?')).collect()
            }
        };
        // Data of up to four bytes are stored inline, but a drive's data are always longer.
        let length = u32_at(cell, 4)? as usize;
        Some((name, self.cell(u32_at(cell, 8)?)?.get(..length)?))
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn drive_of(data: &[u8]) -> Option<Drive> {
    if let Some(id) = data.strip_prefix(b"DMIO:ID:") {
        let id: &[u8; 16] = id.try_into().ok()?;
        // The first three numbers are little endian.
        let order = [3, 2, 1, 0, 5, 4, 7, 6, 8, 9, 10, 11, 12, 13, 14, 15];
        let mut text = String::new();
        for (count, at) in order.into_iter().enumerate() {
            if [4, 6, 8, 10].contains(&count) {
                text.push('-');
            }
            text.push_str(&format!("{:02x}", id[at]));
        }
        return Some(Drive::Gpt(text));
    }
    let (signature, offset) = data.split_first_chunk::<4>()?;
    Some(Drive::Dos {
        signature: u32::from_le_bytes(*signature),
        offset: u64::from_le_bytes(offset.try_into().ok()?),
    })
}

/// The drive letters in `Windows/System32/config/SYSTEM`. A damaged hive yields none.
pub(super) fn drives(hive: &[u8]) -> Vec<(char, Drive)> {
    let read = || {
        let root = u32_at(hive, 0x24).filter(|_| hive.starts_with(b"regf"))?;
        let hive = Hive(hive);
        let mounted = hive.subkey(hive.key(root)?, "MountedDevices")?;
        hive.values(mounted)
    };
    let mut drives: Vec<(char, Drive)> = Vec::new();
    for (name, data) in read().unwrap_or_default() {
        let letter = name.strip_prefix(DRIVES).and_then(|rest| rest.strip_suffix(':'));
        let letter = letter.and_then(|letter| letter.parse::<char>().ok());
        if let (Some(letter), Some(drive)) = (letter.filter(char::is_ascii_alphabetic), drive_of(data)) {
            drives.push((letter.to_ascii_uppercase(), drive));
        }
    }
    drives.sort_by_key(|(letter, _)| *letter);
    drives
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Adds a cell, and gives its offset.
    fn cell(hive: &mut Vec<u8>, data: &[u8]) -> u32 {
        let offset = (hive.len() - CELLS) as u32;
        let length = (data.len() + 4).next_multiple_of(8);
        hive.extend_from_slice(&(-(length as i32)).to_le_bytes());
        hive.extend_from_slice(data);
        hive.resize(CELLS + offset as usize + length, 0);
        offset
    }

    fn key(name: &str, subkeys: u32, values: (u32, u32)) -> Vec<u8> {
        let mut key = vec![0; 76];
        key[..2].copy_from_slice(b"nk");
        key[28..32].copy_from_slice(&subkeys.to_le_bytes());
        key[36..40].copy_from_slice(&values.0.to_le_bytes());
        key[40..44].copy_from_slice(&values.1.to_le_bytes());
        key[72..74].copy_from_slice(&(name.len() as u16).to_le_bytes());
        key.extend_from_slice(name.as_bytes());
        key
    }

    /// A hive with these drive letters.
    pub(in super::super) fn hive(drives: &[(&str, &[u8])]) -> Vec<u8> {
        let mut hive = vec![0; CELLS];
        hive[..4].copy_from_slice(b"regf");
        let mut values = Vec::new();
        for (name, data) in drives {
            let at = cell(&mut hive, data);
            let mut value = vec![0; 20];
            value[..2].copy_from_slice(b"vk");
            value[2..4].copy_from_slice(&(name.len() as u16).to_le_bytes());
            value[4..8].copy_from_slice(&(data.len() as u32).to_le_bytes());
            value[8..12].copy_from_slice(&at.to_le_bytes());
            value[16] = 1;
            value.extend_from_slice(name.as_bytes());
            values.extend(cell(&mut hive, &value).to_le_bytes());
        }
        let values = cell(&mut hive, &values);
        let mounted = key("MountedDevices", u32::MAX, (drives.len() as u32, values));
        let mounted = cell(&mut hive, &mounted);
        let other = cell(&mut hive, &key("Select", u32::MAX, (0, u32::MAX)));
        let hashed = |offset: u32| [offset.to_le_bytes(), [0; 4]].concat();
        let list = [&b"lh\x02\0"[..], &hashed(other), &hashed(mounted)].concat();
        let list = cell(&mut hive, &list);
        let list = [&b"ri\x01\0"[..], &list.to_le_bytes()].concat();
        let list = cell(&mut hive, &list);
        let root = cell(&mut hive, &key("ROOT", list, (0, u32::MAX)));
        hive[0x24..0x28].copy_from_slice(&root.to_le_bytes());
        hive
    }

    const GPT: &[u8] = b"DMIO:ID:\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f\x10";

    #[test]
    fn drive_letters_lead_to_partitions() {
        let dos = [&0xdead_beef_u32.to_le_bytes()[..], &(1_u64 << 20).to_le_bytes()].concat();
        let hive = hive(&[
            (r"\DosDevices\D:", GPT),
            (r"\DosDevices\C:", &dos),
            (r"\??\Volume{1}", &dos),
        ]);
        let dos = Drive::Dos {
            signature: 0xdead_beef,
            offset: 1 << 20,
        };
        let gpt = Drive::Gpt(String::from("04030201-0605-0807-090a-0b0c0d0e0f10"));
        assert_eq!(drives(&hive), [('C', dos), ('D', gpt)]);
        assert!(drives(&hive[..hive.len() / 2]).is_empty());
    }

    proptest! {
        #[test]
        fn a_damaged_hive_ends_nothing(changes in prop::collection::vec((0_usize..6000, any::<u8>()), 0..40), length in 0_usize..6000) {
            let mut hive = hive(&[(r"\DosDevices\C:", GPT)]);
            for (at, byte) in changes {
                if let Some(there) = hive.get_mut(at) {
                    *there = byte;
                }
            }
            hive.truncate(length);
            let _ = drives(&hive);
        }
    }
}
