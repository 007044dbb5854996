//! The keys of `[media]`.

use serde::Deserialize;

use super::{bool, checks, choice, fields, integer, section, text};

section! {
    /// `[media]`
    #[cfg_attr(not(feature = "media"), expect(dead_code, reason = "every build reads the same configuration"))]
    struct Media(prefix = "media.") {
        /// Store pictures and files (Blossom). The allowed authors may upload, and whoever may read events
        /// may read files.
        enabled: bool = bool(false);

        /// Maximum size of one file, in bytes.
        file_bytes: u64 = integer(100_000_000, (1, 5_000_000_000));

        /// Maximum size of one author's files, in bytes. 0 means no limit.
        #[serde(deserialize_with = "fields::optional")]
        author_bytes: Option<u64> = integer(2_000_000_000, (0, i64::MAX));

        /// Maximum size of all files, in bytes. 0 means no limit.
        #[serde(deserialize_with = "fields::optional")]
        total_bytes: Option<u64> = integer(0, (0, i64::MAX));

        /// The files that anybody with the link can read, although the relay limits its readers. `encrypted`
        /// means those whose bytes have no known format and look random, since clients fetch the files of
        /// private messages without signing in.
        by_link: LinkAccess = choice("encrypted", &["none", "encrypted", "all"]);

        /// The folder of the files. By default it is `esker.db-media` next to the SQLite file. Each store
        /// needs its own.
        #[serde(deserialize_with = "fields::optional")]
        folder: Option<String> = text("", checks::any);

        /// Confirms that all nodes of a store on PostgreSQL see the same `media.folder`.
        folder_is_shared: bool = bool(false);

        /// Keep the files in a bucket of S3 instead, such as `https://s3.eu-west-1.amazonaws.com/BUCKET`. A
        /// folder may follow the bucket.
        #[serde(deserialize_with = "fields::optional")]
        s3_url: Option<String> = text("", checks::any);

        /// The region of the bucket.
        s3_region: String = text("us-east-1", checks::some);

        /// The id of the access key for the bucket.
        s3_key_id: String = text("", checks::any);

        /// The secret of that key. Keep it in a variable, if others can read the configuration file.
        s3_secret: String = text("", checks::any);

        /// The folder for the temporary files of uploads to a bucket. By default it is the folder of the
        /// SQLite file, or the working directory for other stores. If that is not writable, it is `/var/tmp`.
        #[serde(deserialize_with = "fields::optional")]
        spool_folder: Option<String> = text("", checks::any);
    }
}

/// The files that anybody with the link can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LinkAccess {
    None,
    Encrypted,
    All,
}
