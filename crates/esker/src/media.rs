//! `[media]`: the place of a relay's files, and their check (RELAY-147).

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use esker_backup::uploads::free_space;
use esker_events_api::Check;
use esker_external::internal::{HttpClient, RetryPolicy};
use esker_relay::{
    Builder,
    internal::{
        Administration, Bucket, ByLink, FileCheck, Folder, MediaOptions, Problem, Storage, with_media,
    },
};

use crate::{
    config::{Config, sections::LinkAccess},
    exit::Usage,
    outbound, store,
};

/// The configured storage. `None` if the store has no place for files.
fn storage(config: &Config, first: &Config) -> Result<Option<Storage>, Usage> {
    let media = &config.media;
    if let Some(url) = &media.s3_url {
        let bucket = Bucket::new(
            url,
            &media.s3_region,
            [&media.s3_key_id, &media.s3_secret],
            HttpClient::new(outbound::of_relay(config, first), RetryPolicy::default()),
            Folder {
                path: spool_folder(config),
                free_space,
            },
        );
        return Ok(Some(Storage::Bucket(
            bucket
                .map_err(|why| Usage(format!("`media.s3_url` is not valid: {why}")))?
                .into(),
        )));
    }
    Ok(config
        .media_folder()
        .map(|path| Storage::Folder(Folder { path, free_space })))
}

/// The folder for uploads on their way to a bucket. The default is never `/tmp`, which is often in memory (RELAY-188).
fn spool_folder(config: &Config) -> PathBuf {
    if let Some(folder) = &config.media.spool_folder {
        return folder.into();
    }
    let database = store::file(config).and_then(|file| std::path::absolute(file).ok());
    let preferred = database
        .as_deref()
        .and_then(Path::parent)
        .unwrap_or(Path::new("."));
    [preferred, Path::new("/var/tmp")]
        .into_iter()
        .find(|folder| tempfile::tempfile_in(folder).is_ok())
        .unwrap_or(preferred)
        .to_owned()
}

/// Lets a relay store files, if it is configured to.
pub(crate) fn add(builder: Builder, config: &Config, first: &Config) -> Result<Builder, Usage> {
    let media = &config.media;
    if !media.enabled {
        return Ok(builder);
    }
    let is_shared = media.s3_url.is_some() || media.folder_is_shared && media.folder.is_some();
    if matches!(store::configured(config)?, esker_coord::Location::Postgres(_)) && !is_shared {
        return Err(Usage(
            "all nodes must see the same files; set `media.s3_url`, or else `media.folder` and `media.folder_is_shared = true`".into(),
        ));
    }
    if media.s3_url.is_some() && (media.s3_key_id.is_empty() || media.s3_secret.is_empty()) {
        return Err(Usage(
            "`media.s3_url` needs `media.s3_key_id` and `media.s3_secret`".into(),
        ));
    }
    let storage = storage(config, first)?
        .ok_or_else(|| Usage("a store in memory needs `media.folder` for its files".into()))?;
    let options = MediaOptions {
        file_bytes: media.file_bytes,
        author_bytes: media.author_bytes,
        total_bytes: media.total_bytes,
        by_link: match media.by_link {
            LinkAccess::None => ByLink::None,
            LinkAccess::Encrypted => ByLink::Encrypted,
            LinkAccess::All => ByLink::All,
        },
    };
    Ok(with_media(builder, options, storage))
}

/// Returns the number of files, and the problems.
///
/// Another configuration than the relay's would find no file, so the bytes are checked only with `media.enabled`.
pub(crate) async fn check(
    config: &Config,
    relay: &Administration,
    check: Check,
    sets_aside: bool,
) -> anyhow::Result<(u64, Vec<Problem>)> {
    let how = FileCheck {
        reads: check.signatures,
        repairs: check.repair,
        sets_aside,
    };
    let storage = storage(config, config)?.filter(|_| config.media.enabled);
    if config.media.enabled && storage.is_none() {
        return Err(
            Usage("cannot check the uploaded files; set `media.folder` or `media.s3_url`".into()).into(),
        );
    }
    let checked = relay.check_files(storage.as_ref(), how).await;
    checked.map_err(|error| anyhow!(error).context("cannot check the uploaded files"))
}
