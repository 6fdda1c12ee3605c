//! What the log and the page files ask of the filesystem below a data directory.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, statfs};

use crate::base::block::BLOCK_BYTES;
use crate::runtime::storage::direct::{self, Aligned};

/// Finds out whether a filesystem can be written to past the page cache. A warning if it cannot.
/// `root` need not be there yet.
pub(super) fn try_direct(root: &Path) -> Option<String> {
    let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
    let folder = root.ancestors().find(|folder| folder.is_dir())?;
    // A folder that is full or closed to this process is refused by those that need it.
    write_directly(folder).err().filter(|error| error.raw_os_error() == Some(libc::EINVAL))?;
    direct::give_up();
    Some(format!(
        "the filesystem of {} has no O_DIRECT, so the log and the page files go through the page \
         cache: that is as durable, and slower than ext4, xfs or btrfs",
        folder.display()
    ))
}

/// Writes a block to a file that is gone afterwards.
fn write_directly(folder: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    let nameless = options.clone().custom_flags(libc::O_TMPFILE | libc::O_DIRECT).open(folder);
    let file = match nameless {
        // Not every filesystem has files without a name.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            let path = folder.join(format!(".ringbolt-{}", std::process::id()));
            let opened = options.create_new(true).custom_flags(libc::O_DIRECT).open(&path);
            // Where the kernel refuses O_DIRECT it may have made the file before.
            std::fs::remove_file(&path)?;
            opened?
        }
        opened => opened?,
    };
    file.write_all_at(Aligned::new(BLOCK_BYTES).as_ref(), 0)
}

/// Has btrfs write over what stands in the files that a new folder will hold. Else it takes new
/// space for each write, and a full disk has none for a log that was made long before.
pub(super) fn write_in_place(folder: &Path) -> io::Result<()> {
    if statfs(folder)?.filesystem_type() != BTRFS_SUPER_MAGIC {
        return Ok(());
    }
    const FS_NOCOW_FL: libc::c_int = 0x0080_0000;
    let folder = File::open(folder)?;
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and both calls use a number that lives through them.
    #[expect(unsafe_code, reason = "std has no attributes of files")]
    let result = unsafe {
        match libc::ioctl(folder.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) {
            0 => {
                flags |= FS_NOCOW_FL;
                libc::ioctl(folder.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags)
            }
            failed => failed,
        }
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
