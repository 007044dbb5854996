//! The calls that only Linux has.

use std::{io, path::Path};

use rustix::fs::{AtFlags, CWD, FileType, Mode, StatxFlags, makedev, mknodat, statfs, statx};

use super::Identity;

/// Creates an empty file for its owner alone, and fails if it exists (DB-04).
///
/// `mknodat` opens no descriptor. Closing one would drop the process's POSIX locks on the file, including those of a
/// SQLite connection that another thread has just opened.
pub(crate) fn create_private(path: &Path) -> io::Result<()> {
    Ok(mknodat(
        CWD,
        path,
        FileType::RegularFile,
        Mode::RUSR | Mode::WUSR,
        0,
    )?)
}

/// Reads a file's device, inode and size without its timestamps. Returns `None` for any error, such as a sandbox that
/// forbids `statx`.
///
/// Since Linux 6.13, asking for a file's times makes its next write store a new, exact time. The flush after
/// that can have to write the inode too, which takes a third longer.
pub(super) fn identity_without_times(path: &Path) -> Option<Identity> {
    let wanted = StatxFlags::INO | StatxFlags::SIZE;
    let found = statx(CWD, path, AtFlags::empty(), wanted).ok()?;
    let is_complete = StatxFlags::from_bits_retain(found.stx_mask).contains(wanted);
    is_complete.then(|| Identity {
        id: (makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino),
        size: found.stx_size,
    })
}

/// The name of the network file system that has this path, or `None` for a local one.
pub(crate) fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "magic numbers have 32 bits"
    )]
    Ok(network_name(statfs(path)?.f_type as u32))
}

/// The name of the network or shared-disk file system with this magic number in `statfs`. FUSE is not listed, because
/// it is often local and nothing shows which.
fn network_name(magic: u32) -> Option<&'static str> {
    Some(match magic {
        0x0000_6969 => "NFS",
        0x0000_517B => "SMB",
        0xFF53_4D42 => "CIFS",
        0xFE53_4D42 => "SMB2",
        0x5346_414F | 0x6B41_4653 => "AFS",
        0x7375_7245 => "Coda",
        0x0000_564C => "NCP",
        0x0102_1997 => "9p",
        0x00C3_6400 => "Ceph",
        0x0BD0_0BD0 => "Lustre",
        0x0116_1970 => "GFS2",
        0x7461_636F => "OCFS2",
        0x4750_4653 => "GPFS",
        0x1983_0326 => "BeeGFS",
        0x786F_4256 => "VirtualBox shared folder",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_09_network_file_systems_are_known_by_number() {
        assert_eq!(network_name(0x6969), Some("NFS"));
        assert_eq!(network_name(0xFF53_4D42), Some("CIFS"));
        assert_eq!(network_name(0xFE53_4D42), Some("SMB2"));
        assert_eq!(network_name(0x0102_1997), Some("9p"));
        let ext4 = 0xEF53;
        let tmpfs = 0x0102_1994;
        let btrfs = 0x9123_683E;
        for local in [ext4, tmpfs, btrfs] {
            assert_eq!(network_name(local), None);
        }
    }
}
