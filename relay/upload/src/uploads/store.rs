//! Moves complete uploads into the origin, one at a time, and deletes expired ones.
//!
//! A film is listed in its invitation before it is published. So after a crash all steps can be repeated, and
//! the film is not taken for one of the operator.

use std::{io, sync::Arc, time::Duration};

use nsn_base::clock::unix_ms;
use nsn_media::Table;
use nsn_relay::{
    ContentId, Progress, Relay,
    content::publish::{self, LocalContent, PublishError, PublishRequest},
    store::OriginError,
};
use tokio::{sync::watch, time::timeout};

use super::{NO_UPLOAD, Upload, Uploads};
use crate::{
    Error, Link, Outcome, PublicationState, Record, UploadedFilm, admission, language_of,
    prepare::{Prepared, prepare},
};

/// Interval at which expired uploads are deleted, and complete ones tried again.
const INTERVAL: Duration = Duration::from_secs(2);

impl Uploads {
    /// Runs until it is dropped, or the disk fails.
    pub async fn run(&self) -> Result<(), Error> {
        tokio::try_join!(self.store_all(), self.deliver_all(), self.follow_takedowns()).map(drop)
    }

    /// The uploads that have all their bytes, and no outcome yet.
    pub(super) async fn complete_uploads(&self) -> Result<Vec<Arc<Upload>>, Error> {
        let state = self.state().await?;
        Ok(state.uploads.values().filter(|it| it.record.borrow().is_storing()).cloned().collect())
    }

    async fn store_all(&self) -> Result<(), Error> {
        loop {
            let mut state = self.state().await?;
            let expired = admission::expired(&state.records(), unix_ms());
            let expired = state.take(&expired);
            drop(state);

            self.discard(expired).await?;
            let mut complete = self.complete_uploads().await?;
            complete.retain(|upload| upload.record.borrow().registered.is_none());
            for upload in complete {
                self.finish(&upload).await?;
            }
            let _ = timeout(INTERVAL, self.completed.notified()).await;
        }
    }

    /// Gives a complete upload its outcome, unless the shard service cannot take it now.
    async fn finish(&self, upload: &Upload) -> Result<(), Error> {
        let _turn = upload.turn.lock().await;
        if upload.deleted.is_cancelled() {
            return Ok(());
        }

        let record = upload.record();
        let outcome = match self.store(upload, &record).await {
            Ok(outcome) => outcome,
            Err(Error::Busy(_)) => return Ok(()),
            Err(error) => Outcome::failed(&error),
        };
        self.conclude(upload, outcome).await
    }

    async fn store(&self, upload: &Upload, record: &Record) -> Result<Outcome, Error> {
        let relay = self.indexed_relay()?;
        let folder = self.spool.folder(&upload.id);
        let copy = record.clone();
        let mut prepared = self.spool.run(move || prepare(&folder, &copy)).await?;

        let id = upload
            .deleted
            .run_until_cancelled(self.content_id(&prepared))
            .await
            .ok_or(NO_UPLOAD)??;
        self.check_not_denied(id)?;

        let _origin = self.origin.lock().await;
        let known = relay.content_info(id);
        if known.as_ref().is_some_and(|it| it.damaged_shards > 0) {
            return Err(Error::Invalid("this node has an incomplete copy of the film: remove it first, or tell the operator".into()));
        }
        let film = UploadedFilm {
            content_id: id,
            title: record.title.clone(),
            total_len: prepared.len,
            is_first: known.is_none(),
        };
        self.list(&record.owner, film, known.is_some()).await?;

        // Publishing a copy that this node keeps for the network would rename it, and keep it for good.
        if known.is_some() {
            let note = "This node had the film already, and lists it under its first title.";
            prepared.notes.extend(record.account.is_none().then(|| note.into()));
        } else if let Err(error) = self.publish(&relay, upload, &prepared).await {
            // A stopped publication may have been completed, and is repeated.
            if !matches!(error, Error::Busy(_)) {
                self.unlist(&mut *self.state().await?, &record.owner, id).await?;
            }
            return Err(error);
        }

        self.link_film(upload, id, prepared).await
    }

    /// Sets the link of a stored film.
    async fn link_film(
        &self,
        upload: &Upload,
        id: ContentId,
        prepared: Prepared,
    ) -> Result<Outcome, Error> {
        let Prepared { mut notes, defects, media_type, .. } = prepared;
        let record = upload.record();
        let has_ended = self.has_ended(&record.link).await;
        let mut state = self.state().await?;

        if !state.converts_for(record.account.as_deref(), unix_ms()) {
            notes.extend(defects);
        }
        let is_plain = !record.has_subtitles() && !is_film_file(&media_type);
        if is_plain && self.link(&record.link).is_some_and(|earlier| self.has_parts(&earlier)) {
            notes.push(
                "The subtitles or qualities of the earlier version were not carried over.".into(),
            );
        }

        let mut link = Link::of_upload(&record, id);
        if link.publication.is_some() {
            self.keep_attachments(upload, &mut link).await?;
        }
        let page = Some(link.page());
        self.change(&mut state, &record.owner, |it| {
            it.invitation.set_version(link, has_ended, unix_ms())
        })
        .await?;

        let publication = self.link(&record.link).and_then(|link| link.publication);
        let refused = publication.filter(|it| it.state == PublicationState::Failed);
        notes.extend(refused.map(|it| format!("The film gets no copies, since {}.", it.message)));
        Ok(Outcome { content_id: Some(id), message: notes.join(" "), page })
    }

    /// Whether the finished film of a link is no longer registered.
    async fn has_ended(&self, link: &str) -> bool {
        let Some(id) = self.link(link).and_then(|link| link.publication?.content_id) else {
            return false;
        };
        matches!(self.catalogue.registration(id).await, Err(Error::NotRegistered))
    }

    /// Whether the uploader has given the film of a link subtitles or qualities.
    fn has_parts(&self, link: &Link) -> bool {
        let content = self.relay().ok().and_then(|relay| relay.content_info(link.content_id));
        content.is_some_and(|it| is_film_file(&it.media_type))
            || link.attachments.keys().any(|name| language_of(name).is_some())
    }

    async fn content_id(&self, prepared: &Prepared) -> Result<ContentId, Error> {
        let read = self.spool.reader(prepared.path.clone()).await?;
        let progress = watch::Sender::new(Progress::START);
        let content = LocalContent::open(read, prepared.len, &prepared.media_type, progress).await;
        content.map(|content| content.id()).map_err(failure)
    }

    /// Adds a film to an invitation, unless the origin has it for the operator or the network.
    async fn list(&self, name: &str, film: UploadedFilm, is_in_origin: bool) -> Result<(), Error> {
        let mut state = self.state().await?;
        let holders = state.holders(film.content_id);
        if holders.iter().any(|it| it == name) || (is_in_origin && holders.is_empty()) {
            return Ok(());
        }

        let saved = state.invitations.get(name).filter(|saved| saved.token_hash.is_some());
        let free = saved.ok_or(Error::Unauthorized)?.invitation.free();
        if film.total_len > free {
            return Err(Error::InvitationFull(free));
        }
        self.change(&mut state, name, |saved| saved.invitation.films.push(film)).await
    }

    async fn publish(
        &self,
        relay: &Relay,
        upload: &Upload,
        prepared: &Prepared,
    ) -> Result<(), Error> {
        let request = PublishRequest {
            path: prepared.path.clone(),
            media_type: Some(prepared.media_type.clone()),
            name: Some(upload.record().name(&prepared.media_type)),
            // As for the id.
            shard_len: Some(publish::Config::default().shard_len),
            cancel: upload.deleted.child_token(),
        };

        let published = relay.publish(request, watch::Sender::new(Progress::START)).await;
        let film = published.map_err(failure)?;

        if let Some(jpeg) = prepared.picture.clone() {
            self.node.keep_picture(film.content_id, jpeg).await;
        }
        if self.config.announce {
            self.node.announce(film).await;
        }
        Ok(())
    }
}

fn is_film_file(media_type: &str) -> bool {
    Table::position(media_type, u64::MAX).is_some()
}

fn failure(error: PublishError) -> Error {
    match error {
        PublishError::Busy | PublishError::Stopped => Error::Busy("the node is busy"),
        PublishError::Cancelled => NO_UPLOAD,
        PublishError::Origin(
            OriginError::DiskFull { .. }
            | OriginError::TooManyBlobs { .. }
            | OriginError::TooManyContents(_),
        ) => io::Error::new(io::ErrorKind::StorageFull, error).into(),
        error => io::Error::other(error).into(),
    }
}
