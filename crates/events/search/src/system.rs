//! Everything that depends on the operating system.

use std::{fs::DirBuilder, io, path::Path};

/// Creates a folder for its owner alone, unless it exists. On Windows, it inherits its parent's access rights.
pub(crate) fn create_private_folder(folder: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder)
}
