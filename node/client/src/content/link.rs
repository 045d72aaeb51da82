//! `nsn-node link`: addresses of registered films that stay when a text or the film is replaced.

mod address;

use clap::{Args, Subcommand};
use nsn_primitives::site::LinkKind;
use nsn_relay::{BlobId, ContentId};
use nsn_runtime::{
    AccountId,
    catalogue::{Link, LinkTarget, MAX_DESCRIPTION, MAX_LINK_NAME, MAX_LINK_TITLE},
};
use nsn_upload::text::{check_lines, check_name};
use serde_json::json;

pub(crate) use self::address::{Film, FilmAddress};
use super::GivenId;
use crate::{
    Error, catalogue, parse_account, print_remark,
    rpc::ClientArgs,
    site,
    submission::{OwnerArgs, SignArgs, Submission},
    text::escape,
    tx::Chain,
};

/// Version of the first runtime with links.
const FIRST_VERSION: u32 = 6;

/// Part of the message with which the HTTPS front of 0.2.0 refuses a call. Its error code is that of any failure.
const FRONT_REFUSAL: &str = "does not pass this call on";

/// Subcommands of `nsn-node link`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a link, edit its title and description, or point it to another film.
    ///
    /// You pay a deposit, and get it back when you remove the link.
    Set(Set),
    /// List the links of an account.
    List(List),
    /// Delete one of your links, and get its deposit back. The film stays online.
    Remove(Remove),
}

/// `link set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Name of the link, which becomes part of its URL: 1 to 32 characters of a-z, 0-9 and -.
    #[arg(value_parser = parse_name)]
    name: String,
    /// Link or full content id of a film that your account has registered. Required for a new link.
    #[arg(long, value_name = "ID")]
    content: Option<GivenId>,
    /// Title of the film, at most 400 bytes [default: unchanged].
    #[arg(long, value_name = "TEXT", value_parser = parse_title)]
    title: Option<String>,
    /// Description below the film, at most 1,000 bytes [default: unchanged].
    #[arg(long, value_name = "TEXT", value_parser = parse_description)]
    description: Option<String>,
    #[command(flatten)]
    owner: OwnerArgs,
}

/// `link list`.
#[derive(Debug, Args)]
pub struct List {
    /// Address of the account that owns the links.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,
    #[command(flatten)]
    node: ClientArgs,
}

/// `link remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Name of the link.
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    sign: SignArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Set(set) => set.run().await,
            Self::List(list) => list.run().await,
            Self::Remove(Remove { name, sign }) => {
                let session = sign.connect().await?;
                require_links(&session.chain)?;

                let call =
                    pallet_catalogue::Call::set_link { name: name.as_str().into(), target: None };
                let done = format!("the link {name} is deleted");
                session
                    .submit(Submission { call: call.into(), amount: 0, done, fields: Vec::new() })
                    .await
            }
        }
    }
}

impl Set {
    async fn run(&self) -> Result<(), Error> {
        let (session, account) = self.owner.connect().await?;
        let chain = &session.chain;
        let known = read(chain, &account, &self.name).await?;
        let id = match &self.content {
            Some(given) => Some(given.whole(chain.rpc()).await?),
            None => known.as_ref().map(|it| ContentId(BlobId(it.target.content))),
        };
        let id = id.ok_or_else(|| {
            Error::Argument("the link does not exist yet: name its film with --content".into())
        })?;

        let registered = catalogue::registered(chain, id).await?;
        let is_private = registered.media_type == nsn_relay::content::PRIVATE_TYPE.as_bytes();
        if is_private && (self.title.is_some() || self.description.is_some()) {
            return Err(Error::Argument(
                "the film is private, and a title or description on the chain would be public: change them with `nsn-node content publish FILE --link LINK --title TEXT`".into(),
            ));
        }

        let first_title = String::from_utf8_lossy(&registered.title);
        let change = Change {
            id,
            title: self.title.as_deref(),
            description: self.description.as_deref(),
            first_title: &first_title,
        };
        let submission =
            submission(chain, &self.name, change.apply(known.as_ref()), known.as_ref());

        // Its owner adds the key to the link of a private film.
        let kind = if is_private { LinkKind::PrivateFilm } else { LinkKind::Public };
        let site = site::of_film(chain.rpc(), &id.to_string(), kind, None).await;
        let site = site.url.unwrap_or_default();
        let link = format!(
            "{site}/{}/{account}/{}",
            if is_private { "private" } else { "film" },
            self.name
        );
        session
            .submit(Submission {
                done: format!("{} is set", escape(&link)),
                fields: vec![("link", link.into())],
                ..submission
            })
            .await
    }
}

impl List {
    async fn run(&self) -> Result<(), Error> {
        let mut links = all_of(&Chain::connect(&self.node.rpc_url).await?, &self.account).await?;
        links.sort_by(|a, b| a.name.cmp(&b.name));
        if links.is_empty() && !self.node.json {
            print_remark("the account has no link; `nsn-node link set` makes one");
        }

        for Link { name, target, previous, .. } in &links {
            let [name, title, description] =
                [name, &target.title, &target.description].map(|it| String::from_utf8_lossy(it));
            let id = hex::encode(target.content);
            let json = json!({ "name": name, "content_id": id, "title": title, "description": description, "previous": previous.map(hex::encode) });
            self.node.print(json, escape(&format!("{id}  {name}  {title}")))?;
        }
        Ok(())
    }
}

/// What is to be set of a link. A text that is `None` stays.
pub(crate) struct Change<'a> {
    pub(crate) id: ContentId,
    pub(crate) title: Option<&'a str>,
    pub(crate) description: Option<&'a str>,
    /// The title if there is no other one.
    pub(crate) first_title: &'a str,
}

impl Change<'_> {
    pub(crate) fn apply(&self, known: Option<&Link>) -> LinkTarget {
        let known = known.map(|link| &link.target);
        let title = self.title.map(Into::into).or(known.map(|it| it.title.clone()));
        let description =
            self.description.map(Into::into).or(known.map(|it| it.description.clone()));
        LinkTarget {
            content: self.id.0.0,
            title: title.unwrap_or_else(|| self.first_title.into()),
            description: description.unwrap_or_default(),
        }
    }
}

/// The call that sets a link, and the deposit that it takes.
pub(crate) fn submission(
    chain: &Chain,
    name: &str,
    target: LinkTarget,
    known: Option<&Link>,
) -> Submission {
    let amount =
        target.deposit(chain.deposits().content).saturating_sub(known.map_or(0, |it| it.deposit));
    let call = pallet_catalogue::Call::set_link { name: name.into(), target: Some(target) }.into();
    Submission { call, amount, done: String::new(), fields: Vec::new() }
}

/// A link at the best block.
pub(crate) async fn read(
    chain: &Chain,
    account: &AccountId,
    name: &str,
) -> Result<Option<Link>, Error> {
    require_links(chain)?;
    chain.call_runtime("LinkApi_link", &(account, name)).await
}

/// Whether the latest registration of a content knows its link. One that was made after the link does not.
pub(crate) async fn is_linked(chain: &Chain, id: ContentId) -> Result<bool, Error> {
    let numbers = vec![catalogue::registered(chain, id).await?.number];
    match chain.call_runtime::<Vec<Option<Link>>>("LinkApi_links_of", &numbers).await {
        Ok(links) => Ok(links.iter().any(Option::is_some)),
        // The HTTPS front of 0.2.0 refuses this call. The link plays either way, and only lists need it set again.
        Err(Error::Refused(reason)) if reason.contains(FRONT_REFUSAL) => Ok(true),
        Err(error) => Err(error),
    }
}

/// All links of an account at the best block.
pub(crate) async fn all_of(chain: &Chain, account: &AccountId) -> Result<Vec<Link>, Error> {
    let mut links: Vec<Link> = Vec::new();
    while has_links(chain) {
        let after = links.last().map(|link| link.name.clone());
        let page: Vec<Link> = chain.call_runtime("LinkApi_links", &(account, after)).await?;
        if page.is_empty() {
            break;
        }
        links.extend(page);
    }
    Ok(links)
}

pub(crate) fn has_links(chain: &Chain) -> bool {
    !chain.predates(FIRST_VERSION)
}

fn require_links(chain: &Chain) -> Result<(), Error> {
    has_links(chain).then_some(()).ok_or_else(|| {
        Error::Argument(format!("the runtime of the chain {:?} is too old for links: its root replaces it with `nsn-node chain upgrade`", chain.name()))
    })
}

pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    check_name(text, MAX_LINK_NAME as usize)?;
    Ok(text.into())
}

pub(crate) fn parse_title(text: &str) -> Result<String, String> {
    crate::content::parse_line(text, MAX_LINK_TITLE)
}

pub(crate) fn parse_description(text: &str) -> Result<String, String> {
    let text = text.trim().replace("\r\n", "\n").replace('\t', " ");
    check_lines("description", &text, MAX_DESCRIPTION as usize)?;
    Ok(text)
}
