//! Registers contents on the chain, so that storage nodes keep them.

use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use nsn_relay::{ContentId, offer::LocalContent};
use nsn_runtime::{
    AccountId, RuntimeCall,
    catalogue::{COPIES, Content, MAX_MEDIA_TYPE, MAX_TITLE, MAX_WEEKS, State},
};
use sp_core::crypto::Ss58Codec as _;

use crate::{
    Error,
    catalogue::{self, Terms},
    progress::Bar,
    rpc::ClientArgs,
    text::{count, units, units_left},
    tx::{CallError, Chain, Signer},
};

pub(crate) const DEFAULT_COPIES: u8 = 3;
pub(crate) const DEFAULT_WEEKS: u32 = 52;

/// Arguments about the registration of a content.
#[derive(Debug, Args)]
pub(super) struct RegistrationArgs {
    /// Publish on storage nodes, and pay with the account in this key file. You need no super-node.
    ///
    /// The command registers the content on the chain, and runs until enough storage nodes have
    /// fetched it from this machine. If it is interrupted, run it again to resume.
    #[arg(long, visible_alias = "account", value_name = "FILE", group = "payer")]
    key_file: Option<PathBuf>,
    /// Publish on this machine's super-node, and also pay storage nodes to keep copies, with the
    /// account in this key file.
    #[arg(
        long = "register-key-file",
        visible_alias = "register",
        value_name = "FILE",
        group = "payer"
    )]
    register: Option<PathBuf>,
    /// Number of storage nodes that keep the content, from 2 to 5.
    #[arg(
        long,
        value_name = "N",
        requires = "payer",
        default_value_t = DEFAULT_COPIES,
        value_parser = value_parser!(u8).range(i64::from(*COPIES.start())..=i64::from(*COPIES.end()))
    )]
    copies: u8,
    /// Number of weeks to pay for after the current week, from 1 to 104.
    ///
    /// If the content is registered already, you pay only for the missing weeks. `content renew`
    /// adds weeks later.
    #[arg(
        long,
        value_name = "N",
        requires = "payer",
        default_value_t = DEFAULT_WEEKS,
        value_parser = value_parser!(u32).range(1..=i64::from(MAX_WEEKS))
    )]
    weeks: u32,
    /// Title in public lists, at most 64 bytes, or 400 with --link or --private [default: name of the file].
    #[arg(long, value_name = "TEXT", value_parser = crate::content::link::parse_title)]
    pub(super) title: Option<String>,
}

/// What the chain stores about a content.
pub(crate) struct Entry<'a> {
    pub(crate) id: ContentId,
    pub(crate) bytes: u64,
    pub(crate) media_type: &'a str,
    pub(crate) title: &'a str,
}

impl<'a> Entry<'a> {
    pub(crate) fn of(content: &'a LocalContent, title: &'a str) -> Self {
        Self { id: content.id(), bytes: content.len(), media_type: content.media_type(), title }
    }
}

/// Registers contents with one account.
pub(crate) struct Registrar {
    pub(crate) chain: Chain,
    pub(crate) signer: Signer,
    copies: u8,
    weeks: u32,
    is_upload: bool,
}

impl RegistrationArgs {
    /// Whether the contents are sent from this machine instead of a super-node.
    pub(super) fn is_upload(&self) -> bool {
        self.key_file.is_some()
    }

    /// Reads the key file and connects to the chain. `None` if nothing is to be registered.
    pub(super) async fn connect(&self, node: &ClientArgs) -> Result<Option<Registrar>, Error> {
        let Some(file) = self.key_file.as_ref().or(self.register.as_ref()) else { return Ok(None) };
        let (copies, weeks, is_upload) = (self.copies, self.weeks, self.is_upload());
        Ok(Some(Registrar {
            copies,
            weeks,
            is_upload,
            ..Registrar::with_defaults(file, node).await?
        }))
    }

    /// Title of a content on the chain. Adds a line to `warnings` if it is registered under a shortened name.
    pub(super) fn title(&self, file: &Path, warnings: &mut Vec<String>) -> String {
        if let Some(title) = &self.title {
            return registered_title(title);
        }

        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let name: String = name.chars().filter(|c| !c.is_control()).collect();
        if fits(&name, MAX_TITLE) {
            return name;
        }

        let title = shortened(&name);
        if self.key_file.is_some() || self.register.is_some() {
            warnings.push(format!(
                "{name} is registered as “{title}”, since a title has at most {MAX_TITLE} bytes; --title chooses another one"
            ));
        }
        title
    }
}

/// The title of a link as its registration has it, which holds fewer bytes.
pub(crate) fn registered_title(title: &str) -> String {
    if fits(title, MAX_TITLE) { title.to_owned() } else { shortened(title) }
}

/// A long name without its middle. The end stays, since it numbers the parts of a series.
fn shortened(name: &str) -> String {
    const GAP: &str = "…";
    const END_BYTES: usize = 20;

    let (_, end) = name.split_at(name.ceil_char_boundary(name.len().saturating_sub(END_BYTES)));
    let (start, _) =
        name.split_at(name.floor_char_boundary(MAX_TITLE as usize - GAP.len() - end.len()));
    format!("{}{GAP}{}", start.trim_end(), end.trim_start())
}

fn require_storage_nodes(terms: &Terms) -> Result<(), Error> {
    if terms.summary.units == 0 {
        let advice = "`nsn-node storage register` makes one of a super-node";
        return Err(Error::Argument(format!("the chain has no storage nodes yet; {advice}")));
    }
    Ok(())
}

impl Registrar {
    /// Reads the key file and connects to the chain, for contents that a super-node has.
    pub(crate) async fn with_defaults(file: &Path, node: &ClientArgs) -> Result<Self, Error> {
        let signer = Signer::from_file(file)?;
        let chain = Chain::connect_to_change(&node.rpc_url, Some(&signer)).await?;
        Ok(Self { chain, signer, copies: DEFAULT_COPIES, weeks: DEFAULT_WEEKS, is_upload: false })
    }

    /// Pays for this many copies and weeks instead.
    pub(crate) fn with_terms(self, copies: u8, weeks: u32) -> Self {
        Self { copies, weeks, ..self }
    }

    /// Fails if no film could be registered now.
    pub(crate) async fn checked(self) -> Result<Self, Error> {
        require_storage_nodes(&Terms::read(&self.chain).await?).map(|()| self)
    }

    /// The price of contents with these lengths that are not registered yet, and what the account has.
    pub(super) async fn describe_total(&self, lens: &[u64]) -> Result<String, Error> {
        let terms = Terms::read(&self.chain).await?;
        let rents = lens.iter().map(|len| terms.rent(*len, self.copies, self.weeks));
        let deposits = self.chain.deposits().content.saturating_mul(lens.len() as u128);
        Ok(format!(
            "the price of {} is at most {} UNIT and fees, of which {} UNIT are a deposit; the account has {} UNIT",
            count(lens.len() as u64, "file"),
            units(rents.fold(deposits, u128::saturating_add)),
            units(deposits),
            units_left(self.chain.account(self.signer.account()).await?.0)
        ))
    }

    /// Registers a content, or pays the weeks that an earlier registration lacks, and waits until that is
    /// final. Prints the end of the paid time.
    pub(crate) async fn register(
        &self,
        file: &Path,
        entry: &Entry<'_>,
        bar: &mut Bar,
    ) -> Result<Content<AccountId>, Error> {
        let (name, terms) = (file.display(), Terms::read(&self.chain).await?);
        match catalogue::content(&self.chain, entry.id).await? {
            None | Some(Content { state: State::Ended | State::Retired, .. }) => {
                if !self.pay(file, entry, &terms, bar).await? {
                    // Nothing more is signed, since only the node says that the payment has failed.
                    let content = catalogue::registered(&self.chain, entry.id).await?;
                    self.accept(file, entry, &content, bar)?;
                }
            }
            Some(content) => {
                self.accept(file, entry, &content, bar)?;
                let until = terms.next_week().saturating_add(self.weeks);
                if let Some((call, rent)) = terms.renewal(&content, until) {
                    let day = terms.day(until);
                    bar.print_line(&format!("renewing it until {day}: {} UNIT", units(rent)));
                    bar.wait("waiting until the renewal is final");
                    self.chain.submit_shared(&self.signer, call, rent).await?;
                } else {
                    self.chain.require_current()?;
                }
            }
        }
        let content = catalogue::registered(&self.chain, entry.id).await?;
        bar.print_line(&format!("{name} is paid for until {}", terms.calendar.day(content.ends)));
        Ok(content)
    }

    /// Checks that an existing registration serves for a file, and says that it stays.
    fn accept(
        &self,
        file: &Path,
        entry: &Entry<'_>,
        content: &Content<AccountId>,
        bar: &mut Bar,
    ) -> Result<(), Error> {
        let name = file.display();
        check(content, self.signer.account(), entry.bytes)
            .map_err(|reason| Error::Argument(format!("{name} {reason}")))?;

        let title = String::from_utf8_lossy(&content.title);
        let copies = content.copies;
        bar.warn(format!(
            "{name} is registered already, as {title:?} and for {copies} copies, which stays so"
        ));
        if self.copies > copies {
            bar.print_line(&format!("`nsn-node content raise-copies {}` pays for more", entry.id));
        }
        Ok(())
    }

    /// Pays for a new registration. Returns false if another command was faster.
    async fn pay(
        &self,
        file: &Path,
        entry: &Entry<'_>,
        terms: &Terms,
        bar: &mut Bar,
    ) -> Result<bool, Error> {
        let name = file.display();
        require_storage_nodes(terms)?;
        let accounts = catalogue::accounts(&self.chain).await?;
        if let Some(accounts) =
            accounts.filter(|accounts| (1..self.copies.into()).contains(accounts))
        {
            let (fewer, accounts) =
                (accounts.max((*COPIES.start()).into()), count(accounts as u64, "account"));
            let reason =
                format!("the chain has storage nodes of {accounts} only, and each keeps one copy");
            // This machine would wait for copies that cannot exist.
            if self.is_upload && fewer < usize::from(self.copies) {
                return Err(Error::Argument(format!(
                    "{reason}; nothing was paid. Use --copies {fewer}"
                )));
            }
            bar.warn(format!("note: {reason}; further ones are made when other accounts join"));
        }
        let rent = terms.rent(entry.bytes, self.copies, self.weeks);
        let deposit = self.chain.deposits().content;
        bar.print_line(&format!(
            "registering {name} for {} and {} copies: {} UNIT, and a deposit of {} UNIT",
            count(self.weeks.into(), "week"),
            self.copies,
            units(rent),
            units(deposit)
        ));
        bar.wait("waiting until the registration is final");
        let call = pallet_catalogue::Call::publish {
            id: entry.id.0.0,
            bytes: entry.bytes,
            copies: self.copies,
            weeks: self.weeks,
            media_type: media_type(entry.media_type)?.into(),
            title: entry.title.into(),
        };
        let amount = rent.saturating_add(deposit);
        match self.chain.submit(&self.signer, RuntimeCall::Catalogue(call), amount).await {
            Err(Error::Call(CallError::Failed { name }))
                if name == "Catalogue.AlreadyPublished" =>
            {
                Ok(false)
            }
            outcome => outcome.map(|_| true),
        }
    }
}

/// Checks that a registered content is that of `account`, and that storage nodes take a file of `bytes`
/// bytes for it.
fn check(content: &Content<AccountId>, account: &AccountId, bytes: u64) -> Result<(), String> {
    let (publisher, id) = (content.publisher.to_ss58check(), hex::encode(content.id));
    let other_id = "--own-id publishes it under another id, as do --own-id=3 and so on";
    if content.state == State::TakenDown {
        Err("was taken down on this chain, so no storage node keeps it".into())
    } else if content.bytes != bytes {
        Err(format!(
            "has {bytes} bytes, but {publisher} has registered it with {}, so storage nodes refuse it; {other_id}",
            content.bytes
        ))
    } else if content.publisher != *account {
        Err(format!(
            "was registered by another account, {publisher}, which can take it back at any time; nothing was \
             paid. {other_id}; `nsn-node content renew {id}` pays for that account's registration"
        ))
    } else {
        Ok(())
    }
}

/// A media type without its parameters, which the chain does not store.
fn media_type(text: &str) -> Result<&str, Error> {
    let essence = text.split(';').next().unwrap_or_default().trim();
    if fits(essence, MAX_MEDIA_TYPE) {
        return Ok(essence);
    }
    Err(Error::Argument(format!(
        "the media type {essence} is too long for the chain: {} bytes, limit {MAX_MEDIA_TYPE}. Choose another with --media-type",
        essence.len()
    )))
}

fn fits(text: &str, max: u32) -> bool {
    u32::try_from(text.len()).is_ok_and(|len| len <= max)
}

/// Parses a title, or the name of a channel.
pub(crate) fn parse_title(text: &str) -> Result<String, String> {
    parse_line(text, MAX_TITLE)
}

pub(crate) fn parse_line(text: &str, max_len: u32) -> Result<String, String> {
    let title = text.trim();
    nsn_upload::text::check_line("text", title, max_len as usize)?;
    Ok(title.to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        registration: RegistrationArgs,
    }

    fn parse(line: &str) -> Result<RegistrationArgs, clap::Error> {
        Command::try_parse_from(line.split(' ')).map(|command| command.registration)
    }

    #[test]
    fn terms_need_an_account_that_pays() {
        let args = parse("publish --key-file key --copies 5 --title Film").unwrap();
        assert!(args.is_upload() && args.copies == 5 && args.weeks == 52);
        assert!(!parse("publish --register key").unwrap().is_upload());
        parse("publish --title Film").unwrap();
        for wrong in [
            "--copies 2",
            "--account a --register b",
            "--account a --copies 6",
            "--account a --weeks 105",
        ] {
            assert!(parse(&format!("publish {wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn title_is_the_name_unless_given() {
        let title =
            |args: &str| parse(args).unwrap().title(Path::new("a/film.mp4"), &mut Vec::new());
        assert_eq!(
            [title("publish"), title("publish --account key --title Film")],
            ["film.mp4", "Film"]
        );
    }

    #[test]
    fn long_names_keep_their_ends_with_a_warning() {
        let file = Path::new("Лекции по истории древнего мира, осень, часть 2.mp4");
        for (args, expected) in [("publish", 0), ("publish --register key", 1)] {
            let mut warnings = Vec::new();
            let title = parse(args).unwrap().title(file, &mut warnings);

            assert!(
                title.starts_with("Лекции по истории") && title.ends_with("часть 2.mp4"),
                "{title}"
            );
            assert_eq!(warnings.iter().filter(|line| line.contains(&title)).count(), expected);
        }
    }

    #[test]
    fn unusable_registrations_are_explained() {
        let bob = sp_keyring::Sr25519Keyring::Bob.to_account_id();
        let content = |state| Content {
            number: 0,
            id: [1; 32],
            publisher: bob.clone(),
            bytes: 1000,
            copies: 3,
            registered: 1,
            ends: 2,
            state,
            media_type: Vec::new(),
            title: Vec::new(),
        };
        check(&content(State::Active), &bob, 1000).unwrap();
        let error = check(&content(State::Active), &bob, 999).unwrap_err();
        assert!(error.contains("999") && error.contains("1000") && error.contains("5FHneW46"));
        assert!(check(&content(State::TakenDown), &bob, 1000).unwrap_err().contains("taken down"));
        let error = check(&content(State::Active), &[1; 32].into(), 1000).unwrap_err();
        assert!(
            error.contains("another account, 5FHneW46") && error.contains("--own-id"),
            "{error}"
        );
        assert_eq!(media_type("video/mp4; codecs=\"avc1, mp4a\"").unwrap(), "video/mp4");
        assert!(media_type(&"x".repeat(33)).is_err());
    }

    proptest! {
        #[test]
        fn any_file_name_becomes_a_title(name in "[^/]{1,100}") {
            let title = parse("publish").unwrap().title(Path::new(&name), &mut Vec::new());
            prop_assert!(title.len() <= 64 && !title.chars().any(char::is_control));
        }
    }
}
