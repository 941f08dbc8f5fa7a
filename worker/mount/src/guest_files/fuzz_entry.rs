//! One entry point for fuzzing all parsers of guest data.

use tresor_vocabulary::escaped::escaped;

use super::archive::filter::ArchiveFilter;
use super::archive::{self, Archive};
use super::mounts::{candidates, of_linux, several};
use super::path::GuestPath;
use super::registry;
use super::wire::{Device, Listing, Piece, Reply, devices};

/// Parses bytes as image output, and must never panic. The first byte selects: an answer, a listing, devices, an archive, a registry, an `fstab`.
pub fn read_foreign(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else {
        return;
    };
    match kind % 6 {
        0 => {
            let mut reply = Reply::new(String::from("0123456789abcdef"));
            reply.feed(bytes);
            while let Ok(Some(piece)) = reply.take() {
                if let Piece::End(_) = piece {
                    return;
                }
            }
        }
        1 => {
            let found = Listing::default().feed(bytes).unwrap_or_default();
            for found in found {
                let path = GuestPath::found(&found.path);
                assert!(!escaped(&path.to_bytes()).contains(char::is_control));
            }
        }
        2 => {
            let (devices, _) = devices(bytes).unwrap_or_default();
            let systems = candidates(&devices);
            if let Some(system) = systems.first() {
                drop(several((&devices, &[]), &systems, system));
            }
        }
        3 => {
            drop(ArchiveFilter::new().feed(bytes));
            let mut archive = Archive::new();
            archive.feed(bytes);
            while let Ok(Some(piece)) = archive.take() {
                if piece == archive::Piece::End {
                    return;
                }
            }
        }
        4 => drop(registry::drives(bytes)),
        _ => {
            let device = Device {
                folder: Some(String::from("/v/0")),
                ..Device::default()
            };
            drop(of_linux(&[device], (0, "/v/0"), bytes));
        }
    }
}
