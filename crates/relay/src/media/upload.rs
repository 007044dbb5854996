//! Uploads (RELAY-142, 143, 176, 177): space is reserved, the body is spooled and checked, and then the file is stored.
//!
//! To *spool* a body is to write it to the local disk while hashing it. The endpoint `/upload` stores it as it is, and
//! `/media` *cleans* a picture of its metadata first, which changes its size and its hash.
//!
//! The bytes are stored under a new random name, which the catalog maps the file's SHA-256 to. If the catalog already
//! has an intact file with the same hash, the uploader becomes one of its owners, and the new bytes are discarded.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Body,
    response::{IntoResponse as _, Response},
};
use esker_live::Charge;
use esker_nostr::PublicKey;
use futures_util::StreamExt as _;
use hyper::{StatusCode, http::request::Parts};
use tokio::time::timeout;

use super::{
    FileRefusal, Media, RefusalReason, StorageAction,
    catalog::{self, CatalogEdit, File},
    cleaning,
    listing::descriptor,
    reservation::ReservationGuard,
    routes::{json_response, peer_of},
    spooling::{SpoolWriter, SpooledFile},
    storage::{CHUNK, Sink},
    token::Token,
    types,
    upload_request::{Endpoint, UploadRequest, check_rights, header},
};
use crate::{
    http::{
        Site,
        linger::{UPLOAD_PROGRESS, UPLOAD_TIMEOUT},
    },
    node::Node,
};

pub(super) const UPLOAD_SECONDS_MAX: i64 = UPLOAD_TIMEOUT.as_secs().cast_signed();

/// An upload that has passed the checks of its headers.
struct Upload<'a> {
    media: &'a Media,
    site: &'a Site,
    request: &'a Parts,
    token: Token,
    /// What the headers say about the file. Its size and hash are updated as they become known.
    declared: UploadRequest,
    /// Holds the name and the space, until it is released or becomes a file.
    reservation: ReservationGuard<'a>,
}

struct StoredUpload {
    response: Response,
    /// True if the commit has turned the reservation into a file.
    keeps_new_bytes: bool,
}

impl Upload<'_> {
    /// Receives the body, cleans it if the endpoint asks for that, writes it to the storage, and adds it to the catalog.
    async fn receive_and_store(&mut self, body: Body) -> Result<StoredUpload, FileRefusal> {
        let received = timeout(UPLOAD_TIMEOUT, self.receive(body)).await;
        // Suspend the connection's time limit. The rest is the relay's own work, which has its own time limits.
        peer_of(self.request).progress.suspend();
        let received = received.map_err(|_| FileRefusal::EXPIRED)??;
        self.check_hash(&received.hash)?;

        let owner = self.declared.owner;
        let name = self.reservation.name.clone();
        let (spooled, declared_type) = match self.declared.endpoint {
            Endpoint::Upload => (received, header(self.request, "content-type").unwrap_or_default()),
            Endpoint::Media => {
                // `receive` always spools for this endpoint, because cleaning reads the file back.
                let Sink::Spool(original) = received.sink else {
                    return Err(FileRefusal::NO_SPACE);
                };
                self.media.clean(owner, original, &name).await?
            }
        };
        let SpooledFile { sink, hash, head } = spooled;
        let size = sink.size();

        // The body or the cleaning may have changed the size and the hash, so the limits are checked again.
        if size != self.declared.size || self.declared.endpoint == Endpoint::Media {
            self.declared.size = size;
            self.declared.hash = Some(hash.clone());
            self.reservation.update(&self.declared).await?;
        }

        self.media.write_bytes(sink).await?;

        let file_type = types::judge(declared_type, &head);
        let file = File {
            name,
            size,
            media_type: file_type.media_type,
            is_inline: file_type.is_inline,
            is_encrypted: file_type.is_encrypted,
            is_tracked: true,
            owners: BTreeMap::new(),
        };
        self.media
            .add_to_catalog(self.site, self.request, owner, &hash, file)
            .await
    }

    /// Spools the body, and stops as soon as it exceeds a limit.
    async fn receive(&mut self, body: Body) -> Result<SpooledFile, FileRefusal> {
        let media = self.media;
        let failed = |error| media.failed(StorageAction::Write, &error);
        let peer = peer_of(self.request);

        // An estimate of the buffers counts towards the client's memory until this function returns.
        let mut memory = Charge::new(peer.permit.account());
        memory.set(3 * CHUNK);

        let name = &self.reservation.name;
        let sink = match self.declared.endpoint {
            // The local disk has no space for a spool, so the bytes go straight to the bucket.
            Endpoint::Upload if !self.reservation.fits_on_disk => {
                media.storage.direct(name, self.declared.size)
            }
            Endpoint::Upload => media.storage.spool(name).await.map(Sink::Spool),
            Endpoint::Media => media.storage.scratch().await.map(Sink::Spool),
        };
        let mut writer = SpoolWriter::new(sink.map_err(failed)?);

        let mut body = body.into_data_stream();
        while let Some(part) = body.next().await {
            let part =
                part.map_err(|_| FileRefusal::new(RefusalReason::Incomplete, "the upload has ended early"))?;
            let size = writer.size() + part.len() as u64;

            // Each `UPLOAD_PROGRESS` bytes restart the connection's time limit, so a mere trickle times out.
            if size / UPLOAD_PROGRESS > writer.size() / UPLOAD_PROGRESS {
                peer.progress.note();
            }
            // A body without a declared length can outgrow its reservation, which must then grow too.
            if !self.reservation.covers(size) {
                self.declared.size = size;
                self.reservation.update(&self.declared).await?;
            }

            writer.write(&part).await.map_err(failed)?;
            if self.declared.endpoint == Endpoint::Media {
                // Fail as soon as the first bytes show a format that cannot be cleaned.
                cleaning::check_signature(writer.head())?;
            }
        }
        writer.finish().await.map_err(failed)
    }

    /// Checks that the request names the received bytes, and that they are not banned.
    fn check_hash(&self, hash: &str) -> Result<(), FileRefusal> {
        let is_claimed = self
            .declared
            .hash
            .as_deref()
            .is_none_or(|claimed| claimed == hash);
        if !is_claimed || self.token.check_names(hash).is_err() {
            return Err(FileRefusal::new(
                RefusalReason::Hash,
                "the file does not have the SHA-256 that the request names",
            ));
        }
        check_rights(&self.site.node.settings(), &self.declared.owner, Some(hash))
    }
}

/// Gives a stored file the type of a repeated upload, if that type describes the file better (RELAY-208).
///
/// Any uploader can make a file inline. Any other type replaces only an unknown one, and only for the file's sole
/// owner.
fn correct_type(stored: &mut File, upload: &File, uploader: PublicKey) {
    // This flag decides who may read the file, which a repeated upload must not change.
    if stored.is_encrypted != upload.is_encrypted {
        return;
    }

    // The file's own bytes confirm an inline type. Any other type is only the uploader's claim.
    let becomes_inline = upload.is_inline && !stored.is_inline;
    let is_sole_owner = stored.owners.keys().eq([&uploader.to_string()]);
    if becomes_inline || (is_sole_owner && stored.media_type == types::UNKNOWN) {
        stored.media_type.clone_from(&upload.media_type);
        stored.is_inline = upload.is_inline;
    }
}

impl Media {
    /// `HEAD /upload` and `HEAD /media`: the answer that an upload would get (BUD-05, 06).
    pub(super) async fn preview_upload(
        self: Arc<Self>,
        node: &Node,
        endpoint: Endpoint,
        request: &Parts,
    ) -> Result<Response, FileRefusal> {
        let token = endpoint.token(node, request)?;
        if token.hashes.is_empty() {
            // Without a hash, the client only asks whether the relay takes files. After a refusal, it would keep
            // sending them to a public server, even once its user has joined. So the key is checked only on an open
            // relay without invites.
            let settings = node.settings();
            if settings.may_read_anonymously().is_ok() && !settings.rules.has_members {
                check_rights(&settings, &token.key, None)?;
            }
        } else {
            let declared = UploadRequest::from_request(node, endpoint, &token, request, "x-content-length")?;
            self.check_unlocked(node, &declared).await?;
        }
        if endpoint == Endpoint::Media {
            cleaning::check_declared_type(header(request, "x-content-type").unwrap_or_default())?;
        }
        Ok(StatusCode::OK.into_response())
    }

    /// `PUT /upload` and `PUT /media`. The token is checked only at the beginning, so it may expire during the upload.
    pub(super) async fn upload(
        self: Arc<Self>,
        site: &Site,
        endpoint: Endpoint,
        request: &Parts,
        body: Body,
    ) -> Result<Response, FileRefusal> {
        let token = endpoint.token(&site.node, request)?;
        let declared = UploadRequest::from_request(&site.node, endpoint, &token, request, "content-length")?;
        let reservation = ReservationGuard::acquire(&self, &site.node, &declared).await?;

        let mut upload = Upload {
            media: &self,
            site,
            request,
            token,
            declared,
            reservation,
        };

        let stored = Box::pin(upload.receive_and_store(body)).await;

        // Releasing the reservation also removes the new bytes.
        if stored.as_ref().is_ok_and(|stored| stored.keeps_new_bytes) {
            upload.reservation.disarm();
        } else {
            upload.reservation.release().await;
        }

        // Restart the connection's time limit, which the upload has suspended.
        peer_of(request).progress.note();
        Ok(stored?.response)
    }

    /// Moves spooled bytes into the storage, or completes those that went there directly.
    async fn write_bytes(&self, sink: Sink) -> Result<(), FileRefusal> {
        let written = match sink {
            Sink::Spool(spool) => self.storage.store(spool).await,
            Sink::Direct(upload) => upload.finish().await,
        };
        written.map_err(|error| self.failed(StorageAction::Write, &error))?;
        self.note_success();
        Ok(())
    }

    /// If the catalog has this file, but its bytes are missing or have the wrong size, returns their name.
    async fn name_of_lost_bytes(&self, node: &Node, hash: &str) -> Result<Option<String>, FileRefusal> {
        let Some(known) = catalog::file(node, hash).await? else {
            return Ok(None);
        };
        let size = self.storage.size(&known.name).await;
        let size = size.map_err(|error| self.failed_to_read(hash, &error))?;
        Ok((size != Some(known.size)).then_some(known.name))
    }

    /// Adds the file to the catalog, or only its owner if the file is known. If the known file's bytes are lost, the
    /// new ones replace them.
    async fn add_to_catalog(
        &self,
        site: &Site,
        request: &Parts,
        owner: PublicKey,
        hash: &str,
        new: File,
    ) -> Result<StoredUpload, FileRefusal> {
        let node = &site.node;
        let lost_name = self.name_of_lost_bytes(node, hash).await?;

        // The reservation is gone if the leader has cancelled the upload.
        let mut edit = CatalogEdit::begin(node).await?;
        if !edit.is_reserved(&new.name) {
            edit.schedule_removal(new.name);
            edit.commit().await?;
            return Err(FileRefusal::EXPIRED);
        }

        // The uploader or the file may have been banned while the bytes were written.
        check_rights(&node.settings(), &owner, Some(hash))?;

        let known = edit.file(hash).await?;
        let status = if known.is_some() {
            StatusCode::OK
        } else {
            StatusCode::CREATED
        };
        let mut file = known.unwrap_or_else(|| new.clone());
        if Some(&file.name) == lost_name.as_ref() {
            file.name.clone_from(&new.name);
        }
        correct_type(&mut file, &new, owner);
        let uploaded_at = *file.owners.entry(owner.to_string()).or_insert(node.clock.now());

        edit.set(hash, &file).await?;
        let usage = edit.usage.clone();
        edit.commit().await?;
        *self.usage.lock() = usage;

        let answer = json_response(&descriptor(site, &request.headers, hash, &file, uploaded_at));
        Ok(StoredUpload {
            response: (status, answer).into_response(),
            keeps_new_bytes: file.name == new.name,
        })
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::{File, correct_type, types::UNKNOWN};

    /// A file's type, whether it is shown, and whether it counts as encrypted.
    type Description = (&'static str, bool, bool);

    const PLAIN: Description = (UNKNOWN, false, false);
    const TEXT: Description = ("text/plain", false, false);
    const PAGE: Description = ("text/html", false, false);
    const PNG: Description = ("image/png", true, false);
    const JPEG: Description = ("image/jpeg", true, false);
    const CIPHERTEXT: Description = (UNKNOWN, false, true);
    const ENCRYPTED_JPEG: Description = ("image/jpeg", false, true);

    fn file((media_type, is_inline, is_encrypted): Description, owners: &[u64]) -> File {
        let owner = |seed: &u64| (Keys::from_seed(*seed).public().to_string(), 0);
        File {
            name: String::new(),
            size: 1,
            media_type: media_type.to_owned(),
            is_inline,
            is_encrypted,
            is_tracked: true,
            owners: owners.iter().map(owner).collect(),
        }
    }

    #[test]
    fn relay_208_a_repeated_upload_corrects_the_type_in_two_cases() {
        for (stored, owners, uploader, upload, expected) in [
            // Anybody can turn an attachment into a picture, and nobody can change that type.
            (TEXT, &[1][..], 2, PNG, PNG),
            (PLAIN, &[1, 2], 1, PNG, PNG),
            (PNG, &[1], 1, JPEG, PNG),
            (PNG, &[1], 1, TEXT, PNG),
            // Any other type needs the sole owner, and a file that has none.
            (PLAIN, &[1], 1, PAGE, PAGE),
            (CIPHERTEXT, &[1], 1, ENCRYPTED_JPEG, ENCRYPTED_JPEG),
            (TEXT, &[1], 1, PAGE, TEXT),
            (PLAIN, &[1], 2, PAGE, PLAIN),
            (PLAIN, &[1, 2], 1, PAGE, PLAIN),
            (PLAIN, &[1, 2], 2, PAGE, PLAIN),
            // Neither applies if the file would begin or cease to count as encrypted.
            (CIPHERTEXT, &[1], 1, PNG, CIPHERTEXT),
            (CIPHERTEXT, &[1], 1, PAGE, CIPHERTEXT),
            (PLAIN, &[1], 1, ENCRYPTED_JPEG, PLAIN),
        ] {
            let mut corrected = file(stored, owners);
            correct_type(
                &mut corrected,
                &file(upload, &[]),
                Keys::from_seed(uploader).public(),
            );
            assert_eq!(
                corrected,
                file(expected, owners),
                "{stored:?} as {upload:?} by {uploader}"
            );
        }
    }
}
