//! Registers the films of streams, with the steps of `content publish`.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use nsn_base::json_file;
use nsn_live::film::start_time;
use nsn_relay::{ContentId, Manifest, offer::LocalContent};
use nsn_runtime::{
    AccountId,
    catalogue::{COPIES, MAX_TITLE},
};

use super::recording::Recording;
use crate::{
    Error,
    content::{
        Entry, Registrar,
        link::{Change, parse_name},
        steps::{Parts, offer, set_link},
    },
    progress::Bar,
    rpc::ClientArgs,
    text::escape,
};

/// What stands for the start of the stream in a title or in the name of a link.
const DATE: &str = "{date}";

/// With which key file, and under which title and link, films are registered.
pub(super) struct Registration {
    pub(super) account: PathBuf,
    pub(super) title: String,
    pub(super) link: Option<String>,
    /// The folder of the recordings.
    pub(super) folder: PathBuf,
    pub(super) node: ClientArgs,
}

impl Registration {
    /// Registers a film that the super-node has.
    pub(super) async fn register(&self, stream: u64, manifest: &Manifest) -> Result<(), Error> {
        let title = &self.title(stream);
        let id = manifest.id();
        let entry =
            Entry { id, bytes: manifest.total_len(), media_type: manifest.media_type(), title };

        let mut bar = Bar::new("registering", self.node.json);
        let registrar = Registrar::with_defaults(&self.account, &self.node).await?;
        registrar.register(Path::new(&escape(title)), &entry, &mut bar).await?;
        self.set_link(&registrar, stream, id, bar).await
    }

    /// Converts a recording of `channel`, registers the result, and has storage nodes copy it.
    pub(super) async fn convert(
        &self,
        stream: u64,
        file: &Path,
        channel: &AccountId,
    ) -> Result<Arc<LocalContent>, Error> {
        let mut bar = Bar::new("converting", self.node.json);
        let film = Parts::default().pack(file, true, &mut bar).await?;
        film.advice.iter().for_each(|line| bar.print_line(line));
        let content = film.identify(&format!("channel={channel}"), &mut bar).await?;

        let title = self.title(stream);
        let registrar = Registrar::with_defaults(&self.account, &self.node).await?;
        let registered = registrar
            .register(Path::new(&escape(&title)), &Entry::of(&content, &title), &mut bar)
            .await?;

        let delivery = offer(&self.node.rpc()?, &content, registered.copies, &mut bar).await?;
        self.set_link(&registrar, stream, content.id(), bar).await?;

        // The error keeps the recording, since no super-node has it.
        match delivery.shortfall.filter(|_| delivery.copies < *COPIES.start()) {
            Some(shortfall) => Err(Error::Argument(shortfall)),
            None => Ok(content),
        }
    }

    async fn set_link(
        &self,
        registrar: &Registrar,
        stream: u64,
        id: ContentId,
        bar: Bar,
    ) -> Result<(), Error> {
        let Some(link) = &self.link else {
            bar.finish();
            return Ok(());
        };

        // A postponed recording is finished after later ones, and must not move a fixed link back.
        let newest = (!link.contains(DATE)).then(|| self.folder.join(format!(".link-{link}.json")));
        if newest.as_deref().and_then(json_file::read_or_quarantine::<u64>) > Some(stream) {
            bar.finish();
            return Ok(());
        }

        let title = self.title(stream);
        let change = Change { id, title: Some(&title), description: None, first_title: "" };
        set_link(registrar, &link_name(link, stream), &change, bar).await?;

        let recordings = Recording::streams(&self.folder, registrar.signer.account());
        match newest.filter(|_| recordings.iter().any(|other| *other < stream)) {
            Some(path) => Ok(json_file::write(&path, &stream)?),
            None => Ok(()),
        }
    }

    fn title(&self, stream: u64) -> String {
        let mut title = self.title.replace(DATE, &start_time(stream));
        title.truncate(title.floor_char_boundary(MAX_TITLE as usize));
        title
    }
}

/// Reads the value of `--register-link`.
pub(super) fn parse_link(text: &str) -> Result<String, String> {
    parse_name(&link_name(text, 0)).map(|_| text.to_owned())
}

fn link_name(pattern: &str, stream: u64) -> String {
    pattern.replace(DATE, &start_time(stream).replace([' ', '.'], "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_link_must_fit_with_its_date() {
        assert_eq!(parse_link("show-{date}").unwrap(), "show-{date}");
        assert!(parse_link("a-rather-long-show-{date}").unwrap_err().contains("too long"));
    }
}
