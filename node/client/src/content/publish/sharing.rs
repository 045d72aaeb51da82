//! How a published film is shared: by its id, by a link that can change, or privately.

use std::{io, path::Path, sync::Arc};

use clap::Args;
use nsn_primitives::site::LinkKind;
use nsn_relay::content::{PRIVATE_TYPE, media_type_of};
use nsn_runtime::{AccountId, catalogue::MAX_TITLE};
use tokio::{sync::watch, task::spawn_blocking};

use super::{Item, registration::Registrar};
use crate::{
    Error,
    content::link::{self, Change, Film, FilmAddress},
    parse_account,
    private::{Key, Plaintext, Preface},
    progress::{Bar, refreshing},
    rpc::Rpc,
    site::{self, FilmSite, parse_site},
    submission::Submission,
};

/// Number of digits of its first id that name the link of a private film.
const NAME_DIGITS: usize = 16;

/// Arguments about the link of a film.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("described").multiple(true))]
pub(super) struct SharingArgs {
    /// Give the film a permanent link with this name. Needs --key-file or --register-key-file.
    ///
    /// If the link exists, it now points to this film. `nsn-node link set` edits its title and
    /// description. To replace a private film, pass its full URL, including `#k=...`.
    #[arg(long, value_name = "NAME", requires = "payer", group = "described", value_parser = parse_link)]
    link: Option<GivenLink>,
    /// Encrypt the film, its title and its description. Save the printed link: it contains the key.
    #[arg(long, group = "described")]
    private: bool,
    /// Text below the film, at most 1,000 bytes. Needs --link or --private.
    #[arg(long, value_name = "TEXT", requires = "described", value_parser = link::parse_description)]
    description: Option<String>,
    /// URL of the relay to use in the printed link [default: the node at --rpc, or any relay for a
    /// public film].
    ///
    /// For a private film, choose a relay that you trust: its operator can read the key.
    #[arg(long, value_name = "URL", value_parser = parse_site)]
    site: Option<String>,
}

#[derive(Clone, Debug)]
struct GivenLink {
    owner: Option<AccountId>,
    name: String,
    key: Option<Key>,
}

fn parse_link(text: &str) -> Result<GivenLink, String> {
    if !text.contains('/') {
        return Ok(GivenLink { owner: None, name: link::parse_name(text)?, key: None });
    }
    match text.parse()? {
        FilmAddress { film: Film::Link { owner, name }, key } if owner != "-" => {
            Ok(GivenLink { owner: parse_account(&owner).ok(), name: link::parse_name(&name)?, key })
        }
        _ => Err("only a link with the address of an account can be moved here".into()),
    }
}

impl SharingArgs {
    /// Whether the film's title stands somewhere else than in its registration.
    pub(super) fn has_own_title(&self) -> bool {
        self.private || self.link.is_some()
    }

    pub(super) fn is_private(&self) -> bool {
        self.private || self.key().is_some()
    }

    /// The site for the link of the content `id`.
    pub(super) async fn site(&self, rpc: &Rpc, id: &str) -> FilmSite {
        let kind = if self.is_private() { LinkKind::PrivateFilm } else { LinkKind::Public };
        site::of_film(rpc, id, kind, self.site.clone()).await
    }

    fn key(&self) -> Option<Key> {
        self.link.as_ref()?.key
    }

    pub(super) fn check_usage(&self, files: usize, title: Option<&str>) -> Result<(), Error> {
        let len = title.map_or(0, str::len);
        let fault = if len > MAX_TITLE as usize && !self.has_own_title() {
            format!(
                "--title is too long: {len} bytes, limit {MAX_TITLE}. Shorten it, or add --link"
            )
        } else if self.link.is_some() && files > 1 {
            format!("--link cannot point to {files} files: name one FILE")
        } else if self.private && self.link.is_some() && self.key().is_none() {
            "the link of a private film cannot be named: leave out --link. To replace a private film, pass its full URL, including #k=...".into()
        } else {
            return Ok(());
        };
        Err(Error::Usage(fault))
    }

    /// Checks before any payment that the link can be set.
    pub(super) async fn check_link(&self, registrar: &Registrar) -> Result<(), Error> {
        let Some(GivenLink { owner, name, key }) = &self.link else { return Ok(()) };
        let account = registrar.signer.account();
        if owner.as_ref().is_some_and(|owner| owner != account) {
            return Err(Error::Argument(format!(
                "the link is not one of {account}; nothing was paid"
            )));
        }

        let known = link::read(&registrar.chain, account, name).await?;
        if key.is_none() && known.is_some_and(|it| it.target.title.is_empty()) {
            return Err(Error::Argument(format!(
                "{name} is the link of a private film: give all of it, with #k= and its key"
            )));
        }
        Ok(())
    }

    /// Encrypts an item, and leaves nothing that names it. With an account, a new key follows from its secret and
    /// the film, so that the same command goes on and pays nothing twice.
    pub(super) async fn encrypt<'a>(
        &self,
        item: Item<'a>,
        title: Option<&str>,
        registrar: Option<&Registrar>,
    ) -> Result<Item<'a>, Error> {
        let preface = Preface {
            media_type: item
                .media_type
                .clone()
                .unwrap_or_else(|| media_type_of(&item.file.to_string_lossy()).into()),
            title: title.map_or_else(|| stem(item.file), Into::into),
            description: self.description.clone().unwrap_or_default(),
        };
        let plaintext = read(&item, preface).await?;

        let purpose = [b"private film".as_slice(), &plaintext.digest()].concat();
        let secret = registrar.map_or_else(rand::random, |it| it.signer.derive_secret(&purpose));
        let key = self.key().unwrap_or(Key::of_secret(secret));

        let material = Arc::into_inner(item.material)
            .ok_or_else(|| io::Error::other("the file is still being read"))?;
        Ok(Item {
            material: Arc::new(material.encrypted(plaintext.encrypt(&key)?)),
            name: "private".into(),
            media_type: Some(PRIVATE_TYPE.into()),
            title: String::new(),
            pictured: None,
            key: Some(key),
            ..item
        })
    }

    /// Sets the link of a published item. Returns the path of its page, unless that is the usual one.
    pub(super) async fn share(
        &self,
        item: &Item<'_>,
        id: &str,
        title: Option<&str>,
        registrar: Option<&Registrar>,
    ) -> Result<Option<String>, Error> {
        let given = self.link.as_ref().map(|link| link.name.as_str());
        let name = given.or(item.key.and(id.get(..NAME_DIGITS)));
        let Some(registrar) = registrar.filter(|it| link::has_links(&it.chain)) else {
            return Ok(item.key.map(|key| format!("/private/{id}#k={}", key.encode())));
        };

        let id =
            id.parse().map_err(|error| Error::Argument(format!("the node's answer: {error}")))?;
        let Some(name) = name else {
            return restore_link(registrar, id, item.is_quiet).await.map(|()| None);
        };

        let first_title = &stem(item.file);
        let change = match item.key {
            Some(_) => Change { id, title: Some(""), description: Some(""), first_title: "" },
            None => Change { id, title, description: self.description.as_deref(), first_title },
        };
        set_link(registrar, name, &change, Bar::new("linking", item.is_quiet)).await?;

        let account = registrar.signer.account();
        Ok(Some(match item.key {
            Some(key) => format!("/private/{account}/{name}#k={}", key.encode()),
            None => format!("/film/{account}/{name}"),
        }))
    }
}

/// Reads an item once, and shows the progress. The thread ends when this is dropped.
async fn read(item: &Item<'_>, preface: Preface) -> io::Result<Plaintext> {
    let material = Arc::clone(&item.material);
    let len = material.len();
    let (sender, position) = watch::channel(0);
    let reading = spawn_blocking(move || {
        Plaintext::read(&preface, len, &|at, buffer| {
            sender.send(at).map_err(io::Error::other)?;
            material.read_at(at, buffer)
        })
    });

    let mut bar = Bar::new("encrypting", item.is_quiet);
    let read = refreshing(reading, || bar.set("encrypting", *position.borrow(), len)).await;
    bar.finish();
    read?
}

/// Sets a link, unless the chain has it so already.
pub(crate) async fn set_link(
    registrar: &Registrar,
    name: &str,
    change: &Change<'_>,
    mut bar: Bar,
) -> Result<(), Error> {
    let Registrar { chain, signer, .. } = registrar;
    let known = link::read(chain, signer.account(), name).await?;
    let target = change.apply(known.as_ref());

    if known.as_ref().is_none_or(|known| known.target != target)
        || !link::is_linked(chain, change.id).await?
    {
        bar.wait("waiting until the link is final");
        let Submission { call, amount, .. } = link::submission(chain, name, target, known.as_ref());
        chain.submit(signer, call, amount).await?;
    }
    bar.finish();
    Ok(())
}

/// Sets the link again that led to an earlier registration of a film, so that lists keep showing its title.
async fn restore_link(
    registrar: &Registrar,
    id: nsn_relay::ContentId,
    is_quiet: bool,
) -> Result<(), Error> {
    let links = link::all_of(&registrar.chain, registrar.signer.account()).await?;
    let Some(known) = links.iter().find(|link| link.target.content == id.0.0) else {
        return Ok(());
    };

    let change = Change { id, title: None, description: None, first_title: "" };
    set_link(
        registrar,
        &String::from_utf8_lossy(&known.name),
        &change,
        Bar::new("linking", is_quiet),
    )
    .await
}

/// The name of a file as a title.
fn stem(file: &Path) -> String {
    file.file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .chars()
        .filter(|c| !c.is_control())
        .collect()
}
