use std::fs::File;
use std::os::unix::fs::FileExt;

use tresor_worker::source::{self, Extent, SourceSpec};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // This is the image of a disk of 1 GiB, of which a guest has written 4 KiB.
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("vda.raw");
    let image = File::create(&path)?;
    image.set_len(1 << 30)?;
    image.write_all_at(&[7; 4096], 512 << 20)?;
    drop(image);

    // A backup asks which extents are allocated. It reads those alone, because everything else is zeros.
    let disk = source::open(&SourceSpec::new(path)).await?;
    let whole = Extent {
        offset: 0,
        length: disk.size(),
    };
    let extents = disk.allocated(whole).await?;
    let written = extents.iter().find(|extent| extent.offset + extent.length > 512 << 20);
    assert!(written.is_some_and(|extent| extent.offset <= 512 << 20));

    let bytes = disk.read(512 << 20, source::buffer(4096)).await?;
    assert!(bytes.iter().all(|byte| *byte == 7));
    Ok(())
}
