//! The uploaded files of a copied store.

use esker_coord::Location;
use esker_relay::internal::events_and_files;

use crate::{
    backup::uploads::fill_media_folder,
    config::Config,
    exit::Exit,
    store::{self, OpenStore, Transfer},
};

/// Copies the uploaded files from the default folder beside the source's SQLite file to that beside the destination's.
///
/// Files in a configured folder or bucket stay where they are. Returns `exit`, unless there is a problem.
pub(super) async fn copy_media(
    config: &Config,
    to: &Location,
    target: &OpenStore,
    exit: Exit,
) -> anyhow::Result<Exit> {
    if config.media.folder.is_some() || config.media.s3_url.is_some() {
        eprintln!(
            "the uploaded files stay where they are; give the copy the same `[media]` settings, or copy the files too"
        );
        return Ok(exit);
    }
    let Some(folder) = config.media_folder() else {
        return Ok(exit);
    };

    let problems = if let Location::Sqlite { path, .. } = to {
        let new_folder = store::media_folder(path);
        let (files, problems) = store::fill_media(target, folder, &new_folder, path, Transfer::Copy).await?;
        if files.present > 0 {
            eprintln!(
                "{} has {}",
                new_folder.display(),
                events_and_files(0, files.present)
            );
        }
        problems
    } else {
        // PostgreSQL has no folder of its own, so the files stay. Without sources, this only checks
        // that `folder` has the files that the destination lists.
        let files = fill_media_folder(&**target.events(), &[], &folder, None, Transfer::Copy).await?;
        if folder.is_dir() {
            eprintln!(
                "the uploaded files stay in {}; name it in `media.folder`, or copy its content to a bucket",
                folder.display()
            );
        }
        Vec::from_iter(files.problem())
    };

    for problem in &problems {
        eprintln!("{problem}");
    }
    Ok(if problems.is_empty() { exit } else { Exit::Partly })
}
