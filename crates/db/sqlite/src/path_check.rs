//! Checks a store's path before it is opened, and finds the cause when SQLite refuses a file with only an error code.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rusqlite::{ErrorCode, ffi};

use crate::{
    Error,
    error::extended_code,
    files::store_files,
    filesystem,
    system::{Access, has_access},
};

/// Refuses a path that is not a regular file, or whose folder does not exist. Opens and creates nothing.
pub(crate) fn check(file: &Path) -> Result<(), Error> {
    let folder = file.parent().unwrap_or(file);
    match fs::metadata(folder) {
        Ok(found) if found.is_dir() => {}
        Ok(_) => {
            return Err(Error::NotAFile {
                path: folder.to_owned(),
                is: "is not a folder",
                instead: "choose a file inside a folder".to_owned(),
            });
        }
        Err(error) => return Err(inaccessible(folder, folder, error)),
    }

    match fs::metadata(file) {
        Ok(found) if found.is_file() => Ok(()),
        Ok(found) if found.is_dir() => Err(Error::NotAFile {
            path: file.to_owned(),
            is: "is a folder",
            instead: format!("specify a file, for example {}", file.join("esker.db").display()),
        }),
        Ok(_) => Err(Error::NotAFile {
            path: file.to_owned(),
            is: "is not a regular file",
            instead: "specify a regular file or a new one".to_owned(),
        }),
        // SQLite will create it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(inaccessible(file, folder, error)),
    }
}

/// The error for a path whose metadata could not be read. `folder` is the folder that would have to allow it.
fn inaccessible(path: &Path, folder: &Path, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::NoFolder(folder.to_owned()),
        io::ErrorKind::PermissionDenied => Error::NotWritable(folder.to_owned()),
        _ => Error::io(path, error),
    }
}

/// Returns `true` if SQLite could not open, create or write a file.
pub(crate) fn is_refusal(cause: &rusqlite::Error) -> bool {
    cause.sqlite_error().is_some_and(|error| {
        matches!(
            error.code,
            ErrorCode::CannotOpen | ErrorCode::ReadOnly | ErrorCode::PermissionDenied
        )
    })
}

/// Replaces SQLite's refusal to open or write the file by an error that names the reason.
pub(crate) fn explain(file: &Path, read_only: bool, error: Error) -> Error {
    match &error {
        Error::NotWritable(_) if filesystem::is_read_only(file) => Error::ReadOnlyFileSystem(file.to_owned()),
        Error::Sqlite(cause) if !read_only && is_refusal(cause) && filesystem::is_read_only(file) => {
            Error::ReadOnlyFileSystem(file.to_owned())
        }
        Error::Sqlite(cause) if read_only && is_refusal(cause) => explain_reading(file, has_access),
        _ => explain_with(file, error, has_access),
    }
}

/// The error for a store that cannot be opened for reading. If all its files are readable, the cause is that SQLite
/// cannot create the index of the write-ahead log (`-shm`).
fn explain_reading(file: &Path, has_access: impl Fn(&Path, Access) -> bool) -> Error {
    let refused = existing_files(file).find(|path| !has_access(path, Access::Read));
    refused.map_or_else(|| Error::NoIndex(file.to_owned()), Error::NotReadable)
}

/// The existing files of a store. Another user may have opened it before and left a log or its index.
fn existing_files(file: &Path) -> impl Iterator<Item = PathBuf> {
    store_files(file).into_iter().filter(|path| path.exists())
}

/// Explains a refusal by the permissions of the store's files and their folder, and returns any other error unchanged.
/// `has_access` returns `true` if the user has this access to a path. It is a parameter so that tests can replace it.
fn explain_with(file: &Path, error: Error, has_access: impl Fn(&Path, Access) -> bool) -> Error {
    let (Error::Sqlite(cause) | Error::Migration { cause, .. }) = &error else {
        return error;
    };
    let Some(code) = cause.sqlite_error().filter(|_| is_refusal(cause)) else {
        return error;
    };

    let folder = file.parent().unwrap_or(file);
    if let Some(refused) = existing_files(file).find(|path| !has_access(path, Access::ReadWrite)) {
        Error::NotWritable(refused)
    } else if !has_access(folder, Access::Write) || extended_code(*code) == ffi::SQLITE_READONLY_DIRECTORY {
        Error::NotWritable(folder.to_owned())
    } else if code.code == ErrorCode::CannotOpen {
        Error::CannotOpen {
            path: file.to_owned(),
            code: extended_code(*code),
        }
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn refusal(path: &Path) -> String {
        check(path).unwrap_err().to_string()
    }

    #[test]
    fn cx_09_an_unusable_path_is_refused_with_a_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let here = folder.path();
        fs::write(here.join("notes"), "text").unwrap();
        assert_eq!(
            refusal(here),
            format!(
                "{0} is a folder; specify a file, for example {0}/esker.db",
                here.display()
            )
        );
        assert_eq!(
            refusal(&here.join("none/a.db")),
            format!(
                "the folder {}/none does not exist: create it, or choose a file in an existing folder",
                here.display()
            )
        );
        assert_eq!(
            refusal(&here.join("notes/a.db")),
            format!(
                "{}/notes is not a folder; choose a file inside a folder",
                here.display()
            )
        );
        assert!(refusal(Path::new("/dev/null")).starts_with("/dev/null is not a regular file"));
        check(&here.join("a.db")).unwrap();
        check(&here.join("notes")).unwrap();
    }

    #[test]
    fn cx_09_a_refusal_of_sqlite_is_explained() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.db");
        let explained = |code, refused: &Path| {
            let cause = rusqlite::Error::SqliteFailure(ffi::Error::new(code), None);
            explain_with(&file, Error::Sqlite(Arc::new(cause)), |path, _| path != refused).to_string()
        };
        let refusals = [
            ffi::SQLITE_CANTOPEN,
            ffi::SQLITE_READONLY,
            ffi::SQLITE_READONLY_DIRECTORY,
            ffi::SQLITE_PERM,
        ];
        let names = ["a.db", "a.db-wal", "a.db-shm"].map(|name| folder.path().join(name));
        for name in &names {
            fs::write(name, "").unwrap();
        }
        for (code, refused) in refusals
            .into_iter()
            .flat_map(|code| names.iter().map(move |name| (code, name.as_path())))
            .chain(refusals.map(|code| (code, folder.path())))
        {
            let text = explained(code, refused);
            let expected = format!("{} is not writable by this process's user", refused.display());
            assert!(text.starts_with(&expected), "{text}");
        }
        // The user has access to everything.
        let none = Path::new("");
        for (code, expected) in [
            (
                ffi::SQLITE_CANTOPEN,
                format!("{} cannot be created or opened", file.display()),
            ),
            (
                ffi::SQLITE_READONLY_DIRECTORY,
                format!("{} is not writable", folder.path().display()),
            ),
            (ffi::SQLITE_READONLY, "SQLite: ".to_owned()),
            (ffi::SQLITE_PERM, "SQLite: ".to_owned()),
        ] {
            let text = explained(code, none);
            assert!(text.starts_with(&expected), "{text}");
        }
        // Other errors stay as they are.
        assert!(explained(ffi::SQLITE_CORRUPT, none).contains("malformed"));
    }

    #[test]
    fn cx_09_a_refusal_to_read_names_the_file_that_another_user_has_left() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.db");
        let explained = |refused: &Path| explain_reading(&file, |path, _| path != refused).to_string();
        for name in ["a.db", "a.db-wal", "a.db-shm"].map(|name| folder.path().join(name)) {
            fs::write(&name, "").unwrap();
            let expected = format!("{} is not readable by this process's user", name.display());
            assert!(explained(&name).starts_with(&expected), "{}", explained(&name));
        }
        assert!(explained(Path::new("")).contains("which cannot be created here"));
    }
}
