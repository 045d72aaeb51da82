//! Posters and subtitles that are sent beside a film.

use std::fs;

use nsn_base::clock::unix_ms;
use tokio_util::sync::CancellationToken;

use super::{Body, Upload, Uploads};
use crate::{
    Error, Invitation, Link, Record,
    admission::check_disk,
    prepare,
    record::{POSTER, language_of},
};

/// Maximum number of an upload's attachments, and the bytes of each.
const MAX_ATTACHMENTS: usize = 8;
const MAX_ATTACHMENT_LEN: u64 = 1 << 20;

impl Uploads {
    /// Adds `poster.jpg` or `subtitles.LANGUAGE` to an upload that is not complete yet.
    pub async fn attach(&self, key: &str, name: &str, body: Body) -> Result<(), Error> {
        let upload = self.find(key).await?;
        // Before the turn too, for which a complete upload would wait.
        with_attachment(upload.record(), name)?;
        let turn = upload.take_turn().await?;
        let record = with_attachment(upload.record(), name)?;

        let mut records = self.state().await?.records();
        records.insert(upload.id.clone(), record.clone());
        check_disk(records.values(), self.spool.free().await?)?;

        let bytes = self.receive_attachment(key, name, body, turn.superseded.clone()).await?;
        self.spool.save_attachment(&upload.id, name, bytes).await?;
        self.save(&upload, record).await
    }

    /// Adds or replaces the poster or subtitles of a link, whose film the worker then makes anew. The same bytes
    /// change nothing.
    pub async fn attach_to_link(
        &self,
        token: &str,
        link: &str,
        name: &str,
        body: Body,
    ) -> Result<(), Error> {
        check_link(self.invitation(token).await?.link(link)?, name)?;
        // One at a time, or an invitation could take all places for bodies.
        self.bodies.interrupt(token);
        let bytes = self.receive_attachment(token, name, body, CancellationToken::new()).await?;

        let mut state = self.state().await?;
        let invitation = state.authorize(token, unix_ms())?;
        let known = invitation.link(link)?;
        check_link(known, name)?;

        let mut link = known.clone();
        link.attach(name, &bytes);
        if known.is_made_like(&link) {
            return Ok(());
        }
        if !invitation.allows_change() {
            return Err(Error::TooManyChanges);
        }
        let replaced_len = known.attachments.get(name).unwrap_or(&0);
        if bytes.len() as u64 > invitation.free() + replaced_len {
            return Err(Error::InvitationFull(invitation.free()));
        }
        link.revise(unix_ms());

        let owner = invitation.name.clone();
        self.spool.save_link_attachment(&link.name, name, bytes).await?;
        self.change(&mut state, &owner, |it| it.invitation.set_link(link)).await
    }

    /// The poster or subtitles of a link, for the worker.
    pub async fn attachment(&self, link: &str, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let _state = self.state().await?;
        match self.link(link).filter(|link| link.attachments.contains_key(name)) {
            Some(link) => self.spool.read_link_attachment(&link.name, name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Keeps the attachments of a complete upload for the worker, and adds them to its link.
    pub(super) async fn keep_attachments(
        &self,
        upload: &Upload,
        link: &mut Link,
    ) -> Result<(), Error> {
        let record = upload.record();
        for name in record.attachments {
            let path = self.spool.folder(&upload.id).join(&name);
            let bytes = self.spool.run(move || fs::read(path)).await?;
            link.attach(&name, &bytes);
            self.spool.save_link_attachment(&record.link, &name, bytes).await?;
        }
        Ok(())
    }

    /// Deletes the attachments that an invitation had before a change, and has no longer.
    pub(super) async fn delete_dropped_attachments(
        &self,
        before: &Invitation,
    ) -> Result<(), Error> {
        for link in before.links.iter().filter(|link| !link.attachments.is_empty()) {
            let kept = self.link(&link.name).map(|it| it.attachments).unwrap_or_default();
            for name in link.attachments.keys().filter(|name| !kept.contains_key(*name)) {
                self.spool.delete_link_attachment(&link.name, name).await?;
            }
        }
        Ok(())
    }

    async fn receive_attachment(
        &self,
        key: &str,
        name: &str,
        body: Body,
        superseded: CancellationToken,
    ) -> Result<Vec<u8>, Error> {
        let bytes =
            self.bodies.admit(key, body, MAX_ATTACHMENT_LEN, superseded)?.read_all().await?;

        let name = name.to_owned();
        self.spool.run(move || Ok(prepare::attachment(&name, bytes))).await?
    }
}

fn with_attachment(mut record: Record, name: &str) -> Result<Record, Error> {
    check_name(name, record.attachments.iter())?;

    let refusal = if record.registered.is_some() || record.is_private() {
        "cannot attach a file to a registered or private film: leave it out"
    } else if record.is_complete() {
        "the film is complete already: send attachments before its last byte"
    } else {
        record.attachments.insert(name.to_owned());
        return Ok(record);
    };
    Err(Error::Invalid(refusal.into()))
}

fn check_link(link: &Link, name: &str) -> Result<(), Error> {
    if link.is_private() || link.publication.is_none() {
        return Err(Error::Invalid(
            "only a public film that the upload worker registers can get a poster or subtitles later: upload a new version".into(),
        ));
    }
    check_name(name, link.attachments.keys())
}

/// Checks the name of an attachment beside the `known` ones of its film.
fn check_name<'a>(name: &str, known: impl Iterator<Item = &'a String>) -> Result<(), Error> {
    let others: Vec<_> = known.filter(|it| *it != name).collect();

    let refusal = if name != POSTER && language_of(name).is_none() {
        format!(
            "the attachment's name is invalid: use {POSTER}, or subtitles.LANGUAGE with a tag such as en or pt-BR"
        )
    } else if others.iter().any(|it| it.eq_ignore_ascii_case(name)) {
        format!("the film already has {name} in another spelling: send each language once")
    } else if others.len() >= MAX_ATTACHMENTS {
        format!("the film has reached its limit of {MAX_ATTACHMENTS} attachments: leave out {name}")
    } else {
        return Ok(());
    };
    Err(Error::Invalid(refusal))
}
