//! `nsn-node content publish`.

mod advice;
mod convert;
mod film;
pub(super) mod registration;
mod sharing;
pub(crate) mod steps;
mod super_node;
mod upload;

use std::{
    ffi::OsStr,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use nsn_relay::content::{extension_of, media_type_of};
use serde_json::Value;

use self::{
    advice::{Prepared, prepare},
    film::FilmArgs,
    registration::{Registrar, RegistrationArgs},
    sharing::SharingArgs,
    super_node::SuperNode,
    upload::Uploader,
};
use super::{for_each, inbox::unreadable, interrupt::Interrupt, material::Material, print_result};
use crate::{
    Error, print_remark, private::Key, progress::Bar, question::confirm, rpc::ClientArgs,
    site::FilmSite, text::escape,
};

/// The message of a command that ends before its first file.
const NOTHING_DONE: &str = "nothing was published or paid";

/// `content publish`.
#[derive(Debug, Args)]
pub struct Publish {
    /// Files to publish.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    registration: RegistrationArgs,
    #[command(flatten)]
    sharing: SharingArgs,
    /// Media type of all files [default: from the file extension].
    #[arg(
        long,
        value_name = "TYPE",
        conflicts_with_all = ["subtitles", "audio", "poster", "qualities", "convert"]
    )]
    media_type: Option<String>,
    /// Take the media type from the bytes of each file instead of its extension.
    ///
    /// A film that was saved from the network then keeps its qualities, subtitles and poster.
    #[arg(
        long,
        conflicts_with_all = ["media_type", "subtitles", "audio", "poster", "qualities", "convert"]
    )]
    detect_type: bool,
    /// Get a content id of your own when another account has already registered the same file. This
    /// adds `;v=N` to the media type [default: N is 2].
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "2")]
    own_id: Option<u32>,
    /// Do not ask for confirmation.
    ///
    /// The command asks before you pay for a file that some viewers cannot play or of which
    /// something is left out, and before you publish a file that reveals where it was recorded.
    /// Without a terminal, or with --json, it never asks.
    #[arg(long, short)]
    yes: bool,
    /// Publish MP4 files with their index at the front, so that players start at once. Your files
    /// are not changed.
    #[arg(long)]
    faststart: bool,
    /// Convert the film with ffmpeg, so that all browsers play it.
    ///
    /// This also makes lower qualities and extracts embedded subtitles. The results stay in the
    /// folder FILE.converted, and are reused when you run the command again.
    #[arg(long)]
    convert: bool,
    /// Do not print the URL of the film's page before its id.
    #[arg(long, conflicts_with_all = ["private", "link", "json"])]
    no_url: bool,
    #[command(flatten)]
    film: FilmArgs,
    #[command(flatten)]
    node: ClientArgs,
}

/// Where the files are published.
#[allow(clippy::large_enum_variant, reason = "created once, at the start of the command")]
enum Place {
    SuperNode(SuperNode),
    StorageNodes(Uploader),
}

impl Place {
    fn registrar(&self) -> Option<&Registrar> {
        match self {
            Self::SuperNode(node) => node.registrar.as_ref(),
            Self::StorageNodes(uploader) => Some(&uploader.registrar),
        }
    }
}

/// A content that is at its [`Place`].
struct Published {
    id: String,
    /// The JSON output, without the link.
    report: Value,
}

/// A content to publish under the name of a file.
struct Item<'a> {
    file: &'a Path,
    /// Its name on a super-node.
    name: PathBuf,
    material: Arc<Material>,
    /// See [`Prepared::pictured`].
    pictured: Option<PathBuf>,
    /// `None`: from the file's extension.
    media_type: Option<String>,
    title: String,
    /// `None` unless it is encrypted.
    key: Option<Key>,
    /// See [`Prepared::warnings`].
    warnings: Vec<String>,
    /// Whether JSON is printed, and nothing else.
    is_quiet: bool,
}

impl Publish {
    /// Reads all files before anything is published or paid, and says what the publisher has to know.
    async fn prepare(&self) -> Result<(Vec<Result<Prepared, Error>>, Option<Registrar>), Error> {
        self.sharing.check_usage(self.files.len(), self.registration.title.as_deref())?;
        self.files.iter().chain(self.film.files()).try_for_each(|file| check_file(file))?;
        if self.files.len() > 1 && self.registration.title.is_some() {
            return Err(Error::Argument("--title belongs to one content: name one FILE".into()));
        }
        let prepared = match (&self.files[..], self.film.files().next()) {
            (files, None) | (files @ [_], _) if self.convert => {
                // A wrong key or address should not show after hours.
                if self.registration.connect(&self.node).await?.is_none() {
                    SuperNode::connect(&self.node, None).await?;
                }
                let mut all = Vec::new();
                for file in files {
                    let mut bar = Bar::new("converting", self.node.json);
                    all.push(Ok(self
                        .film
                        .prepare_converted(file, convert::Threads::Automatic, &mut bar)
                        .await?));
                    bar.finish();
                }
                all
            }
            (files, None) => files.iter().map(|file| prepare(file, self.faststart)).collect(),
            ([file], Some(_)) => vec![Ok(self.film.prepare(file).await?)],
            (_, Some(_)) => {
                let text = "--subtitles, --audio, --poster and --quality belong to one film: name one FILE";
                return Err(Error::Argument(text.into()));
            }
        };
        let checked = |(file, prepared): (&PathBuf, Result<Prepared, Error>)| {
            let mut prepared = prepared?.check_location(file, self.film.strip_location)?;
            if prepared.media_type.is_none() && self.media_type.is_none() {
                prepared.check_type(file, self.detect_type)?;
            }

            let warnings = &mut Vec::new();
            prepared.title = self.registration.title(&self.name(file, &prepared), warnings);
            if !self.sharing.has_own_title() {
                prepared.advice.append(warnings);
            }
            Ok(prepared)
        };
        let prepared: Vec<_> = self.files.iter().zip(prepared).map(checked).collect();

        let registrar = self.registration.connect(&self.node).await?;
        if let Some(registrar) = &registrar {
            self.sharing.check_link(registrar).await?;
        }
        if !self.node.json {
            self.advise(&prepared.iter().flatten().collect::<Vec<_>>(), registrar.as_ref()).await?;
        }
        Ok((prepared, registrar))
    }

    pub(super) async fn run(&self) -> Result<(), Error> {
        let mut interrupt = Interrupt::new()?;
        let (prepared, registrar) = tokio::select! {
            // First, since Ctrl-C ends ffmpeg too.
            biased;
            () = interrupt.received() => return Err(Error::Interrupted(NOTHING_DONE.into())),
            prepared = Box::pin(self.prepare()) => prepared?,
        };
        let mut place = match registrar {
            Some(registrar) if self.registration.is_upload() => {
                Place::StorageNodes(Uploader { rpc: self.node.rpc()?, registrar })
            }
            registrar => Place::SuperNode(SuperNode::connect(&self.node, registrar).await?),
        };
        let mut prepared = prepared.into_iter();
        let published = for_each(&self.files, "published", async |file: &PathBuf| {
            let Some(prepared) = prepared.next() else { return Ok(()) };
            Box::pin(self.publish(self.item(file, prepared?), &mut place, &mut interrupt)).await
        });
        let published = published.await;
        if !self.node.json
            && let Place::SuperNode(node) = &place
        {
            node.print_notes();
        }
        published
    }

    /// Publishes one content, sets its link, and prints both.
    async fn publish(
        &self,
        mut item: Item<'_>,
        place: &mut Place,
        interrupt: &mut Interrupt,
    ) -> Result<(), Error> {
        let title = self.registration.title.as_deref();
        let interrupted = Error::Interrupted(format!(
            "run the command again to resume publishing {}",
            item.file.display()
        ));
        if self.sharing.is_private() {
            item = tokio::select! {
                item = self.sharing.encrypt(item, title, place.registrar()) => item?,
                () = interrupt.received() => return Err(interrupted),
            };
        }

        let published = match place {
            Place::SuperNode(node) => node.publish(&item, interrupt).await?,
            Place::StorageNodes(uploader) => uploader.publish(&item, interrupt).await?,
        };
        let page = tokio::select! {
            page = self.sharing.share(&item, &published.id, title, place.registrar()) => page?,
            () = interrupt.received() => return Err(interrupted),
        };
        self.print(published, page).await
    }

    async fn print(&self, published: Published, page: Option<String>) -> Result<(), Error> {
        let Published { id, mut report } = published;
        let FilmSite { url: site, note } = self.sharing.site(&self.node.rpc()?, &id).await;
        let link = match page {
            // Also without a site, since it may have the only copy of a key.
            Some(page) => Some(site.unwrap_or_default() + &page),
            None => site.map(|site| format!("{site}/watch/{id}")),
        };

        if let Some(fields) = report.as_object_mut().filter(|_| self.node.json) {
            fields.insert("link".into(), link.into());
            if let Some(Value::Array(warnings)) = fields.get_mut("warnings") {
                warnings.extend(note.map(Value::from));
            }
            return Ok(print_result(report)?);
        }
        if let Some(note) = note {
            print_remark(note);
        }
        if let Some(link) = link.filter(|_| !self.no_url) {
            print_result(escape(&link))?;
        }
        // Scripts read the id from the last line.
        Ok(print_result(id)?)
    }

    /// Says what viewers will notice and what all files cost. If there is something to notice before a
    /// payment, or if a location would become public, a person decides whether to go on.
    async fn advise(&self, all: &[&Prepared], registrar: Option<&Registrar>) -> Result<(), Error> {
        let advice: Vec<_> = all.iter().flat_map(|prepared| prepared.warnings()).collect();
        advice.iter().for_each(|line| print_remark(escape(line)));

        let has_location = all.iter().any(|prepared| !prepared.located.is_empty());
        let needs_consent = has_location || (registrar.is_some() && !advice.is_empty());
        let is_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
        let asks = needs_consent && !self.yes && is_terminal;
        if let Some(registrar) = registrar.filter(|_| all.len() > 1 || asks) {
            let lens: Vec<u64> = all.iter().map(|prepared| prepared.material.len()).collect();
            print_remark(registrar.describe_total(&lens).await?);
        }
        if asks && !confirm("publish it as it is?").await? {
            return Err(Error::Interrupted(NOTHING_DONE.into()));
        }
        Ok(())
    }

    /// The name of a content on a super-node.
    fn name(&self, file: &Path, prepared: &Prepared) -> PathBuf {
        // A film file is MP4, whatever it was made from.
        let extension = prepared.media_type.as_deref().and_then(extension_of).map(OsStr::new);
        let is_quicktime = file.extension().is_some_and(|it| it.eq_ignore_ascii_case("mov"));
        let extension = extension
            .filter(|_| self.convert || is_quicktime)
            .or(file.extension())
            .unwrap_or_default();
        match &self.registration.title {
            Some(_) => {
                let title = self.registration.title(file, &mut Vec::new());
                PathBuf::from(title.replace('/', "∕")).with_added_extension(extension)
            }
            None => file.with_extension(extension),
        }
    }

    fn item<'a>(&self, file: &'a Path, prepared: Prepared) -> Item<'a> {
        let warnings = prepared.warnings();
        let name = self.name(file, &prepared);
        let mut media_type = prepared.media_type.or_else(|| self.media_type.clone());
        if let Some(version) = self.own_id {
            let usual =
                media_type.as_deref().unwrap_or_else(|| media_type_of(&file.to_string_lossy()));
            media_type = Some(format!("{usual};v={version}"));
        }
        Item {
            file,
            name,
            material: Arc::new(prepared.material),
            pictured: prepared.pictured,
            media_type,
            title: prepared.title,
            key: None,
            warnings,
            is_quiet: self.node.json,
        }
    }
}

/// Checks that a file can be published, as far as that is known without the node.
fn check_file(file: &Path) -> Result<(), Error> {
    let metadata = file.metadata().map_err(|error| unreadable(file, error))?;
    let path = file.display();
    if metadata.is_dir() {
        let all = file.join("*");
        let text = format!("{path} is a folder: name the files in it, or {}", all.display());
        return Err(Error::Argument(text));
    }
    if !metadata.is_file() {
        return Err(Error::Argument(format!("{path} is not a regular file")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_regular_files_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let error = check_file(dir.path()).unwrap_err().to_string();
        assert!(error.contains("is a folder"), "{error}");
        assert!(check_file(Path::new("/dev/null")).is_err());
        assert!(check_file(&dir.path().join("missing")).is_err());
        let file = dir.path().join("film.mp4");
        fs::write(&file, b"x").unwrap();
        check_file(&file).unwrap();
    }
}
